package holdermetrics_test

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/holdermetrics"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// scrape returns the metrics of c as text, which must contain the samples and only documented metrics. A sample omits
// the prefix of its name, such as "leasenode_holder_".
func scrape(t *testing.T, c prometheus.Collector, samples ...string) string {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	response := httptest.NewRecorder()
	registry.MustRegister(c)
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
	text := response.Body.String()
	for _, sample := range samples {
		if !regexp.MustCompile(`\nleasenode_[a-z]+_` + regexp.QuoteMeta(sample) + `\n`).MatchString(text) {
			t.Errorf("no %s in:\n%s", sample, text)
		}
	}

	reference, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	for _, name := range regexp.MustCompile(`# TYPE (\w+)`).FindAllStringSubmatch(text, -1) {
		if !strings.Contains(string(reference), "`"+name[1]+"`") {
			t.Errorf("%s is not documented", name[1])
		}
	}
	return text
}

func TestCollectorFollowsLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := lease.NewSystemClock()
		store := leasetest.NewFaulty(leasetest.NewMemory(clock))
		slow := leasetest.Override{
			Store: store,
			OnRenew: func(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
				time.Sleep(time.Second)
				return store.Renew(ctx, req)
			},
		}
		h, err := holder.New(slow, holder.Config{
			Owner:   "o",
			TTL:     10 * time.Second,
			Clock:   clock,
			Renewal: holder.Manual,
			Logger:  slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		defer h.Close()

		c := holdermetrics.NewCollector(h)
		text := scrape(t, c, "leases_held 0", `fences_total{cause="evicted"} 0`)
		if strings.Contains(text, "time_to_deadline") {
			t.Error("a holder without leases reports a deadline")
		}

		// The deadline of "idle" is 8 s away. After a sleep of 2 s and a renewal that takes 1 s, 5 s are left.
		_, err = h.Acquire(t.Context(), "idle")
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		l, err := h.Acquire(t.Context(), "renewed")
		require.NoError(t, err)
		require.NoError(t, l.Renew(t.Context()))
		scrape(t, c, "leases_held 2", "time_to_deadline_seconds 5", "renewals_total 1", "renewal_duration_seconds_sum 1",
			`renewal_duration_seconds_bucket{le="0.512"} 0`, `renewal_duration_seconds_bucket{le="1.024"} 1`)

		// Both leases are fenced: "renewed" after a failed renewal, and "idle" without any attempt.
		store.Partition()
		_ = l.Renew(t.Context())
		time.Sleep(time.Minute)
		scrape(t, c, "leases_held 0", "failures_total 1", `fences_total{cause="unreachable"} 1`,
			`fences_total{cause="expired"} 1`)

		// The store now reports "renewed" as lost, which does not count as another fence.
		store.Heal()
		_ = l.Renew(t.Context())
		scrape(t, c, "leases_lost_total 1", `fences_total{cause="expired"} 1`, "renewal_duration_seconds_count 3")
	})
}

func TestCollectorFollowsAReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replica, err := ondemand.New(leasetest.NewMemory(lease.NewSystemClock()), ondemand.Config[int]{
			Address: "http://host:80",
		})
		require.NoError(t, err)
		route, err := replica.Resolve(t.Context(), "k")
		require.NoError(t, err)
		route.Done()
		c := holdermetrics.NewReplicaCollector(replica)
		scrape(t, c, "keys 1", "peers 0", "accepting 1", `moves_total{reason="drain"} 0`)
		require.NoError(t, replica.Shutdown(t.Context()))
		scrape(t, c, "keys 0", "accepting 0", `moves_total{reason="drain"} 1`)
	})
}
