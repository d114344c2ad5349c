package proxy_test

import (
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests use the simulation in simulation_test.go. "200 r1" is a response from the first replica that was
// started, and port 81 has a replica's metrics.

func TestMetricsCountAForwardedRequestOnce(t *testing.T) {
	simulate(t, func(s *service) {
		owner := s.start()
		require.Equal(s, "200 r1", owner.get("/t/acme/"))
		other := s.start()
		require.Equal(s, "200 r1", other.get("/t/acme/"))

		for _, r := range []*replica{owner, other} {
			require.Contains(s, r.get(":81/metrics"), "leasenode_proxy_requests_total 1\n")
		}
	})
}

func TestMetricsFollowReadiness(t *testing.T) {
	simulate(t, func(s *service) {
		r := s.start()
		require.Contains(s, r.get(":81/metrics"), "leasenode_proxy_ready 1\n")

		r.signal()
		synctest.Wait()
		require.Contains(s, r.get(":81/metrics"), "leasenode_proxy_ready 0\n")
	})
}

func TestLogNamesTheTenantOfAFailedRequest(t *testing.T) {
	simulate(t, func(s *service) {
		r := s.start()
		r.handle("abort", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		require.Contains(s, r.get("/t/acme/abort"), "502")
		require.Contains(s, r.log.String(), "status=502 reason=outcome_unknown key=tenants/acme")
	})
}

// Each error reason in the documentation must have a series from the start. Prometheus's rate() would miss the first
// errors of a series that appeared only with them.
func TestMetricsStartEveryDocumentedErrorAtZero(t *testing.T) {
	reference, err := os.ReadFile("../docs/reference/proxy.md")
	require.NoError(t, err)
	// The third column of the table of statuses has the reasons.
	rows := regexp.MustCompile(`(?m)^\| [45]\w\w \|[^|]*\|([^|]*)\|`).FindAllStringSubmatch(string(reference), -1)
	require.NotEmpty(t, rows)

	simulate(t, func(s *service) {
		metrics := s.start().get(":81/metrics")
		for _, row := range rows {
			for _, reason := range regexp.MustCompile(`\w+`).FindAllString(row[1], -1) {
				require.Contains(s, metrics, `leasenode_proxy_errors_total{reason="`+reason+`"} 0`)
			}
		}
	})
}

func TestLogShowsHowLongASlowCallbackTook(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		r := s.start()
		r.handle("start", func(http.ResponseWriter, *http.Request) { time.Sleep(3 * time.Second) })
		require.Equal(s, "200 r1", r.get("/t/acme/"))
		require.Contains(s, r.log.String(), "key=tenants/acme event=start duration=3s")
	})
}

// A shutdown or a fence closes the connections that are still open. The log must report that once for each tenant that
// had any, and not for the others. The names of the four tenants say what they have.
func TestLogReportsCutStreamsOncePerTenant(t *testing.T) {
	const line = `msg="cutting the streams of the key" key=tenants/`
	for name, cut := range map[string]func(*replica){
		"shutdown": func(r *replica) { r.signal() },
		"fence":    func(r *replica) { r.store.Partition() },
	} {
		t.Run(name, func(t *testing.T) {
			inEveryMode(t, func(s *service) {
				r := s.start()
				r.openSocket("/t/sockets/socket")
				r.openSocket("/t/sockets/socket")
				r.begin("/t/events/answer?1h") // streams events for an hour
				r.get("/t/complete/answer?1s") // has ended before the cut
				conn, _ := r.openSocket("/t/left/socket")
				require.NoError(s, conn.Close())
				synctest.Wait()

				cut(r)
				time.Sleep(time.Minute)
				r.store.Heal()
				for key, want := range map[string]int{"sockets": 1, "events": 1, "complete": 0, "left": 0} {
					require.Equal(s, want, strings.Count(r.log.String(), line+key), key)
				}
			})
		})
	}
}
