package proxy_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

type accessLine struct {
	Key, Method, Reason  string
	Epoch, Status, Bytes int
	Cut                  bool
	ForwardedTo          string  `json:"forwarded_to"`
	Total                float64 `json:"total_ms"`
	Owner                float64 `json:"owner_ms"`
	Application          float64 `json:"application_ms"`
	Store                float64 `json:"store_ms"`
}

// accessLog returns the lines of the requests that have ended.
func (r *replica) accessLog() (lines []accessLine) {
	synctest.Wait()
	for text := range strings.Lines(r.access.String()) {
		var line accessLine
		require.NoError(r.s, json.Unmarshal([]byte(text), &line))
		lines = append(lines, line)
	}
	return lines
}

// logged returns the line that send adds to the log of r, which must be the only one.
func (r *replica) logged(send func()) accessLine {
	r.s.Helper()
	before := len(r.accessLog())
	send()
	lines := r.accessLog()
	require.Len(r.s, lines, before+1)
	return lines[before]
}

func TestAccessLogIsTheSameThroughOneHopOrTwo(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsAccess = true
		owner, other := s.startPair()
		owner.handle("late", func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusAccepted)
			w.(http.Flusher).Flush()
			time.Sleep(2 * time.Second)
		})
		owner.handle("abort", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		owner.handle("cut", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, "part")
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			panic(http.ErrAbortHandler)
		})
		forwardedTo := map[*replica]string{other: "r1:80"}
		other.get("/t/k/") // so that it knows the owner
		for target, want := range map[string]accessLine{
			"compute?3s":    {Status: 200, Bytes: 2, Total: 3000, Application: 3000},
			"compute?250us": {Status: 200, Bytes: 2, Total: 0.3, Application: 0.3},
			"late":          {Status: 202, Bytes: 2, Total: 2000, Application: 2000},
			"answer?3s":     {Status: 200, Bytes: 5, Total: 3000, Application: 1000}, // only until the first event
			"cut":           {Status: 200, Bytes: 4, Total: 1000, Application: 1000, Cut: true},
			"abort":         {Status: 502, Reason: "outcome_unknown"},
		} {
			want.Key, want.Epoch, want.Method = "tenants/k", 1, "POST"
			for _, via := range []*replica{owner, other} {
				line := via.logged(func() { s.do(via.post("/t/k/"+target, "")) })
				want.ForwardedTo = forwardedTo[via]
				if want.Reason != "" {
					line.Bytes = 0
				}
				require.Equal(s, want, line, "%s through %s", target, via.name)
			}
		}
		require.Len(s, owner.accessLog(), len(other.accessLog()), "a forwarded request or a probe has a line at its owner")

		for _, via := range []*replica{owner, other} {
			line := via.logged(func() {
				conn, closed := via.openSocket("/t/k/socket")
				fmt.Fprint(conn, "echo")
				time.Sleep(time.Minute)
				require.NoError(s, conn.Close())
				<-closed
			})
			require.Equal(s, accessLine{Key: "tenants/k", Epoch: 1, Method: "GET", Status: 101, Bytes: 4, Total: 60_000, ForwardedTo: forwardedTo[via]}, line)

			line = via.logged(func() {
				ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
				defer cancel()
				require.Equal(s, "failed", s.do(via.request("/t/k/wait?1m").WithContext(ctx)))
			})
			require.Equal(s, []any{"client_left", 499, 0, 2000.0}, []any{line.Reason, line.Status, line.Bytes, line.Application})
		}
	})
}

func TestAccessLogShowsTheWaitForAnOwner(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsAccess = true
		a := s.start()
		s.claim("k", "", 3*time.Second)
		line := a.logged(func() { a.get("/t/k/compute?1s") })
		require.InDelta(s, 3000, line.Owner, 500)
		require.Equal(s, []any{2, 1000.0}, []any{line.Epoch, line.Application})
		require.InDelta(s, line.Total, line.Owner+line.Application, 0.2)

		s.claim("lost", "http://nobody:80", time.Hour)
		line = a.logged(func() { a.get("/t/lost/") })
		require.Equal(s, []any{503, "no_owner", 0, 0.0}, []any{line.Status, line.Reason, line.Epoch, line.Application})
		require.Equal(s, line.Total, line.Owner)
	})
}

func TestAccessLogShowsTheWaitForTheStore(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.logsAccess = true
		owner, other := s.start(), s.start()
		owner.read("k")
		other.read("k")
		owner.objects.inject("", func(_ context.Context, call storeCall) error {
			time.Sleep(2 * time.Second)
			call.apply()
			return nil
		})
		for _, via := range []*notesReplica{owner, other} {
			line := via.logged(func() {
				require.True(s, via.do(s.Context(), noteRequest{key: "k", style: plain, note: via.name}).succeeded)
			})
			require.GreaterOrEqual(s, line.Store, 2000.0)
			require.Equal(s, line.Total, line.Store)
			require.Zero(s, line.Application)
		}
	})
}

func TestAccessLogOmitsQuickRequests(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsAccess, s.config.AccessLogMinimum = true, time.Second
		a := s.start()
		for _, duration := range []string{"0s", "999ms", "1s", "1500ms"} {
			a.get("/public/compute?" + duration)
		}
		require.Equal(s, []accessLine{
			{Method: "GET", Status: 200, Bytes: 2, Total: 1000, Application: 1000},
			{Method: "GET", Status: 200, Bytes: 2, Total: 1500, Application: 1500},
		}, a.accessLog())
	})
}

func TestAccessLogHasNoSecrets(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsAccess, s.config.Keys = true, []string{"/t/{secret}/", "Session: {secret}", "?sid={secret}"}
		a, b := s.start(), s.start()
		for _, via := range []*replica{a, b} {
			require.Regexp(s, "^tenants/sha256-", via.logged(func() { via.get("/t/secret/") }).Key)
			require.Equal(s, "tenants/"+secretName, via.logged(func() { via.getWith("/", "Session", "top/secret") }).Key)
			require.Equal(s, "invalid_key", via.logged(func() { via.get("/t/secret1/?sid=secret2") }).Reason)
			require.Equal(s, 200, via.logged(func() { via.getWith("/public/secret?secret", "Cookie", "secret") }).Status)

			request := via.request("/public/")
			request.Method = strings.Repeat("X", 5000)
			require.Len(s, via.logged(func() { s.do(request) }).Method, 32)
			require.NotContains(s, via.access.String(), "secret")
		}
	})
}

// Only a peer gets the owner's report, and only the owner's proxy can make it.
func TestTimingStaysBetweenProxies(t *testing.T) {
	for _, logs := range []bool{false, true} {
		simulate(t, func(s *service) {
			s.logsAccess = logs
			owner, other := s.startPair()
			owner.handle("forge", func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Leasenode-Timing", "7 7000000000 7000000000")
				fmt.Fprint(w, r.Header.Get("Leasenode-Timing"))
			})
			for _, via := range []*replica{owner, other} {
				for _, rest := range []string{"forge HTTP/1.1\nConnection: close", "socket HTTP/1.1\nConnection: Upgrade\nUpgrade: websocket"} {
					conn := via.send("GET /t/k/" + rest + "\nHost: a\nLeasenode-Timing: asked\n\n")
					require.NoError(s, conn.SetReadDeadline(time.Now().Add(time.Second)))
					response, _ := io.ReadAll(conn)
					require.Regexp(s, "^HTTP/1.1 (200|101)", string(response))
					require.NotRegexp(s, "Timing|asked", string(response))
				}
				require.NotContains(s, via.access.String(), `"epoch":7`)
			}
		})
	}
}

func TestApplicationTimeIsMeasuredAtTheOwner(t *testing.T) {
	simulate(t, func(s *service) {
		owner, other := s.startPair()
		owner.get("/t/k/compute?3s")
		other.get("/t/k/compute?3s")
		metrics := owner.get(":81/metrics")
		require.Contains(s, metrics, `leasenode_proxy_application_seconds_bucket{le="2.048"} 1`+"\n")
		require.Contains(s, metrics, `leasenode_proxy_application_seconds_bucket{le="4.096"} 3`+"\n")
		require.Contains(s, other.get(":81/metrics"), "leasenode_proxy_application_seconds_count 0\n")
	})
}
