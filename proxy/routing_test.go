package proxy_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests run whole proxies on a fake clock; see simulation_test.go. A URL is /t/KEY/ACTION, or /public/ACTION
// without a key. The action "wait?1m" responds after a minute, and "answer?1m" streams for a minute. handle adds
// other actions, of which "start" is the start callback, and "/" the health check.
//
// The application ends each body with its replica's name, so "200 r1" is a response from the first replica that was
// started. "failed" is a broken response.

// header returns a header of the response to a GET.
func (r *replica) header(target, name string) string {
	response, err := r.s.client.Do(r.request(target))
	require.NoError(r.s, err)
	require.NoError(r.s, response.Body.Close())
	return response.Header.Get(name)
}

// The key is in the header Session, and the application creates keys by setting that header in a response. The replica
// that has created a key must own it, and keep it even if a response of another replica names the key later.
func TestCreatedKeyStaysWithItsCreator(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Session: {secret}"}
		a := s.start()
		b := s.start()
		a.handle("new", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Session", rand.Text()) })
		var sessions []string
		for range 30 { // far more than its share
			sessions = append(sessions, a.header("/public/new", "Session"))
		}
		b.handle("existing", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Session", sessions[0]) })
		require.Equal(s, "200 r2", b.get("/public/existing"))
		time.Sleep(6 * time.Minute) // longer than the usual idle timeout
		for _, session := range sessions {
			request := b.request("/public/")
			request.Header.Set("Session", session)
			require.Equal(s, "200 r1", s.do(request))
		}
	})
}

// A bearer token outlives a session, and its state is usually stored, so its keys may be told to move.
func TestSecretKeysAreBalancedOnlyOnRequest(t *testing.T) {
	for _, noBalance := range []*bool{nil, new(true), new(false)} {
		simulate(t, func(s *service) {
			s.config.Keys = []string{"Session: {secret}"}
			s.config.NoBalance = noBalance
			a := s.start()
			for range 20 {
				require.Equal(s, "200 r1", a.getWith("/", "Session", rand.Text()))
			}
			b := s.start()
			time.Sleep(2 * time.Minute)
			require.Equal(s, noBalance != nil && !*noBalance, b.keys() > 0)
		})
	}
}

// Again the application creates keys in its responses. When the replica is partitioned from the cluster, it must cut
// the response that is streaming, because that key's lease ends. A later response must not reveal its new key, which
// the replica cannot acquire.
func TestCreatedKeyIsRevealedOnlyUnderItsLease(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Session: {secret}"}
		a := s.start()
		a.handle("answer", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Session", rand.Text()) })
		stream := a.begin("/public/answer?1m")
		time.Sleep(5 * time.Second)
		a.store.Partition()
		require.Equal(s, "failed", <-stream)
		require.Empty(s, a.header("/public/answer", "Session"))
	})
}

// The application refuses keys by responding 410 to their start callbacks. Unlike other failed starts, refusals must
// not make the replica stop accepting keys.
func TestRefusedKeyGetsItsStatusAndHarmsNoReplica(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		a.handle("start", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGone) })
		for i := range 10 {
			require.Contains(s, a.get(fmt.Sprint("/t/unknown", i)), "410 leasenode proxy")
		}
		metrics := a.get(":81/metrics")
		require.Contains(s, metrics, "leasenode_replica_accepting 1")
		require.Contains(s, metrics, `leasenode_proxy_errors_total{reason="key_refused"} 10`)
	})
}

// Proxy-Status tells a client that an error is the proxy's own. The test obtains a real one by exceeding the capacity,
// and has the application copy it. The copy must be removed, whether the request is direct or forwarded.
func TestProxyStatusMarksOnlyTheResponsesOfTheProxy(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.MaxKeys = 1
		a := s.start()
		a.begin("/t/k/wait?1m") // keeps the only key in use
		capacity := a.header("/t/other/", "Proxy-Status")
		require.Equal(s, `leasenode; error=destination_unavailable; details="capacity"`, capacity)
		a.handle("copy", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Proxy-Status", capacity)
			w.WriteHeader(http.StatusServiceUnavailable)
		})
		a.handle("abort", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		for _, via := range []*replica{a, s.start()} {
			require.Empty(s, via.header("/t/k/copy", "Proxy-Status"))
			require.Contains(s, via.header("/t/k/abort", "Proxy-Status"), "outcome_unknown")
			require.Regexp(s, "^400 .*no key.*not executed", via.get("/unlisted"))
		}
	})
}

// Two replicas have different settings. The second finds the key k in /public/k/, and forwards the request to the
// owner. The owner considers that path keyless, but must reject the request instead of serving it without a key.
func TestForwardedRequestIsNeverServedAsKeyless(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.get("/t/k/")
		s.config.Keys = []string{"/public/{key}/"}
		require.Contains(s, s.start().get("/public/k/"), "503")
	})
}

// A server could mistake a header with an underscore for a CGI variable. So the application must not see SCRIPT_NAME,
// but still needs tenant_id, which holds the key.
func TestHeadersThatCouldPassForVariablesAreDropped(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"tenant_id: {key}"}
		a := s.start()
		a.handle("echo", func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header.Values("SCRIPT_NAME"), r.Header.Values("tenant_id"))
		})
		request := a.request("/echo")
		request.Header.Set("SCRIPT_NAME", "/x")
		request.Header.Set("tenant_id", "k")
		require.Equal(s, "200 [] [k]r1", s.do(request))
	})
}

// The proxy tests, with health checks, whether it is safe to reuse connections to the application's
// server. If not, it sends each request with "Connection: close". The next tests imitate such servers.

// closeSilently responds like uWSGI: it closes the connection 10 ms after the response, without announcing that.
func closeSilently(w http.ResponseWriter, _ *http.Request) {
	conn, _, _ := http.NewResponseController(w).Hijack()
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
	time.Sleep(10 * time.Millisecond)
	panic(http.ErrAbortHandler)
}

// The proxy reuses connections at first, stops when the server begins to close them silently, and resumes when the
// server keeps them open again.
func TestConnectionsAreReusedOnlyWhileTheServerKeepsThemOpen(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		var askedToClose atomic.Bool
		a.handle("post", func(_ http.ResponseWriter, r *http.Request) { askedToClose.Store(r.Close) })
		// reuses posts a body, and reports whether the proxy has sent it without "Connection: close".
		reuses := func(body string) bool {
			request, _ := http.NewRequestWithContext(s.Context(), http.MethodPost, "http://r1/t/k/post", strings.NewReader(body))
			require.Equal(s, "200 r1", s.do(request))
			return !askedToClose.Load()
		}
		require.True(s, reuses("{}"))
		// This body looks like a request line. A server that left it unread would parse it as a request for another
		// key.
		require.False(s, reuses("GET\t/t/other/\n"), "the body could become the next request")
		chunked := a.post("/t/k/post", "{}")
		chunked.ContentLength = -1
		require.Equal(s, "200 r1", s.do(chunked))
		require.True(s, askedToClose.Load(), "so could a body that the proxy has not seen yet")

		// The server begins to close its connections, also after the health checks with which the proxy tests it.
		a.handle("/", closeSilently)
		a.handle("uwsgi", closeSilently)
		require.Equal(s, "200 ok", a.get("/t/k/uwsgi"))
		time.Sleep(20 * time.Millisecond)
		require.Equal(s, "200 ok", a.get("/t/k/uwsgi"), "it notices the close")
		for range 90 { // the test of the server is repeated meanwhile
			time.Sleep(2 * time.Second)
			require.Equal(s, "200 ok", a.get("/t/k/uwsgi"))
			require.False(s, reuses("{}"))
		}
		a.handlers.Delete("/")
		time.Sleep(2 * time.Second) // until the next test, which the server passes
		require.True(s, reuses("{}"))
	})
}

func TestConnectionsAreReusedAlthoughAClientHasThemDropped(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.handle("drop", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		a.handle("last", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Close, " ") })
		for range 50 {
			require.Equal(s, "200 false r1", a.get("/t/k/last")) // false: the request had no "Connection: close"
			require.Regexp(s, "^502", a.get("/t/stranger/drop"))
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestConnectionsAreNotReusedAfterSurplusData(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.startWithKeys()
		a.handle("surplus", func(w http.ResponseWriter, _ *http.Request) {
			conn, buffer, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			s.tasks.Go(func() { _, _ = io.Copy(io.Discard, buffer) })
			fmt.Fprint(conn, "HTTP/1.1 204 No Content\r\n\r\n")
			time.Sleep(20 * time.Millisecond)
			fmt.Fprint(conn, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nfrom a")
			panic(http.ErrAbortHandler)
		})
		a.get("/t/a/surplus")
		time.Sleep(5 * time.Second) // the server passes another test
		a.get("/t/a/surplus")
		require.Equal(s, "200 r1", a.get("/t/b/"))
		time.Sleep(time.Second)
	})
}

func TestConnectionsAreNotReusedIfTheServerLeavesBodiesUnread(t *testing.T) {
	simulate(t, func(s *service) {
		store := leasetest.NewFaulty(s.memory)
		store.FailNext(leasetest.Get, leasetest.Fault{DelayBefore: time.Second}) // until the handlers are set
		const threads = 100
		a := s.launch(threads, store)
		a.handle("/", func(w http.ResponseWriter, _ *http.Request) { // like Python's http.server
			conn, buffer, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			// Respond to each request, and parse the next one without having read the body.
			for err := error(nil); err == nil; _, err = http.ReadRequest(buffer.Reader) {
				fmt.Fprint(conn, "HTTP/1.1 204 No Content\r\n\r\n")
			}
			panic(http.ErrAbortHandler)
		})
		a.handle("last", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Close, " ") })
		time.Sleep(5 * time.Second)
		require.Equal(s, "200 true r1", a.get("/t/k/last")) // true: the request had "Connection: close"
	})
}

// The server accepts only three connections at a time, so idle ones would lock out other requests.
func TestConnectionsAreNotReusedIfTheyOccupyWorkers(t *testing.T) {
	simulate(t, func(s *service) {
		s.workers = 3
		a := s.start()
		a.handle("last", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Close, " ") })
		time.Sleep(5 * time.Second)
		require.Equal(s, "200 true r1", a.get("/t/k/last")) // true: the request had "Connection: close"
	})
}

func TestPathReachesTheApplicationUnchanged(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		a.handle("echo", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RequestURI, " ") })
		for _, via := range []*replica{a, b} {
			request := via.request("/")
			request.URL.Opaque = "/t/k/a%2Fb|c/echo"
			require.Equal(s, "200 /t/k/a%2Fb|c/echo r1", s.do(request))
		}
	})
}

// The application has made a gRPC call that failed, and copies that call's trailers into its response. The client must
// get the status (14 is UNAVAILABLE), but not Proxy-Status, which only the proxy may send.
func TestGRPCTrailersArriveWithoutACopiedMark(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		long := strings.Repeat("x", 16<<10)
		s.client.Transport.(*http.Transport).ReadBufferSize = 2 * len(long)
		a.handle("call", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Content-Length", "2")
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "14")
			w.Header().Set(http.TrailerPrefix+"Grpc-Message", long)
			w.Header().Set(http.TrailerPrefix+"Proxy-Status", "leasenode")
		})
		for _, via := range []*replica{a, b} {
			request := via.request("/t/k/call")
			request.Header.Set("Content-Type", "application/grpc")
			response, err := s.client.Do(request)
			require.NoError(s, err)
			_, err = io.ReadAll(response.Body)
			require.NoError(s, errors.Join(err, response.Body.Close()))
			require.Equal(s, http.Header{"Grpc-Status": {"14"}, "Grpc-Message": {long}}, response.Trailer)
		}
	})
}
