package httproute_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests run replicas with real HTTP servers, and a store in memory. Most use startPair, which returns the owner
// of the key "k", and another replica that has to forward requests for it. r.do sends a request to a replica, and
// returns the status and the body, as in "200 text". r.Holder().Close() fences all keys of a replica.

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler))
	goleak.VerifyTestMain(m)
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

// replica serves /api/KEY.
type replica struct {
	*ondemand.Replica[int]
	router   *httproute.Router[int]
	server   *httptest.Server
	received atomic.Int64 // the requests that have reached its server, including forwarded ones
	// before runs ahead of the router.
	before atomic.Pointer[func()]
}

func newStore() ondemand.Store { return leasetest.NewMemory(lease.NewSystemClock()) }

// newReplica returns a replica whose server is not started yet. It is alone in a service with a random name, so
// balancing never moves its keys.
func newReplica(t testing.TB, store ondemand.Store, scheme string) *replica {
	return newServiceReplica(t, store, scheme, rand.Text())
}

func newServiceReplica(t testing.TB, store ondemand.Store, scheme, service string) *replica {
	r := &replica{server: httptest.NewUnstartedServer(nil)}
	r.Replica = must(ondemand.New(store, ondemand.Config[int]{
		Service: service,
		Address: scheme + "://" + r.server.Listener.Addr().String(),
		Holder:  holder.Config{TTL: time.Hour},
	}))
	t.Cleanup(func() {
		r.server.Close()
		require.NoError(t, r.Shutdown(context.Background()))
	})
	return r
}

// handle gives the replica a router, which calls handler for the keys that the replica owns.
func (r *replica) handle(config httproute.Config, handler http.HandlerFunc) *replica {
	r.router = must(httproute.New(r.Replica, config))
	routed := http.StripPrefix("/api/", r.router.Handler(func(r *http.Request) string { return r.URL.Path }, handler))
	r.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.received.Add(1)
		if before := r.before.Load(); before != nil {
			(*before)()
		}
		req.Body = http.MaxBytesReader(w, req.Body, 1<<30) // hides the body's type from the server
		routed.ServeHTTP(w, req)
	})
	return r
}

func start(t testing.TB, store ondemand.Store, handler http.HandlerFunc) *replica {
	r := newReplica(t, store, "http").handle(httproute.Config{}, handler)
	r.server.Start()
	return r
}

// startPair returns the owner of the key k, and another replica.
func startPair(t *testing.T, handler http.HandlerFunc) (owner, other *replica) {
	store := newStore()
	owner = start(t, store, handler)
	other = start(t, store, handler)
	owner.own(t, "k")
	return owner, other
}

// own makes the replica the owner of a free key.
func (r *replica) own(t testing.TB, key string) { must(r.Resolve(t.Context(), key)).Done() }

func (r *replica) request(method, key string, body io.Reader) *http.Request {
	return must(http.NewRequestWithContext(context.Background(), method, r.server.URL+"/api/"+key, body))
}

// do returns the status and the body of the response.
func (r *replica) do(request *http.Request) string {
	response := must(r.server.Client().Do(request))
	defer response.Body.Close()
	return strings.TrimSpace(fmt.Sprintf("%d %s", response.StatusCode, must(io.ReadAll(response.Body))))
}

func echo(w http.ResponseWriter, r *http.Request) { _, _ = w.Write(must(io.ReadAll(r.Body))) }

func TestForwardingAppendsTheClientAddress(t *testing.T) {
	_, other := startPair(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Forwarded-For"])
	})
	request := other.request("GET", "k", nil)
	request.Header.Set("X-Forwarded-For", "192.0.2.1")
	require.Equal(t, "200 [192.0.2.1, 127.0.0.1]", other.do(request))
}

// For the same request, one replica computes the key "staging/k", and the owner "k". A retry could not help.
func TestKeyMismatchFailsImmediately(t *testing.T) {
	store := newStore()
	owner := start(t, store, echo)
	other := newReplica(t, store, "http")
	owner.own(t, "k")
	owner.own(t, "staging/k")
	var failure error
	router := must(httproute.New(other.Replica, httproute.Config{
		OnError: func(_ http.ResponseWriter, _ *http.Request, _ int, err error) { failure = err },
	}))
	handler := router.Handler(func(*http.Request) string { return "staging/k" }, nil)
	handler.ServeHTTP(httptest.NewRecorder(), owner.request("GET", "k", nil))
	require.ErrorContains(t, failure, "Config.Service")
	require.EqualValues(t, 1, owner.received.Load())
}

// others[0] forwards a request to an owner that gives up the key just as the request arrives. The next owner, which
// is others[0] itself or others[1], must get the whole body. The sizes are on both sides of the limit for
// buffering, and a length of -1 makes the body chunked.
func TestBodySurvivesAChangeOfOwner(t *testing.T) {
	for _, size := range []int{1, 64 << 10, 1 << 20} {
		for _, length := range []int{size, -1} {
			for nextOwner := range 2 { // the index in others
				store := newStore()
				former := start(t, store, nil)
				others := []*replica{start(t, store, echo), start(t, store, echo)}
				former.own(t, "k")
				former.before.Store(new(func() {
					_ = former.Drain(t.Context()) // gives up the key
					if nextOwner > 0 {
						others[nextOwner].own(t, "k")
					}
				}))
				body := strings.Repeat("x", size)
				request := others[0].request("POST", "k", strings.NewReader(body))
				request.ContentLength = int64(length)
				require.Equal(t, "200 "+body, others[0].do(request))
				require.EqualValues(t, 1, former.received.Load())
				// others[1] gets one request if it is the next owner, and otherwise none.
				require.Equal(t, int64(nextOwner), others[1].received.Load())
			}
		}
	}
}

// The owner drops the connection after its handler has begun. net/http would send a request with an Idempotency-Key
// again, but the owner must see only two requests: the one that opens the connection, and the one that crashes.
func TestExecutedRequestIsNotReplayed(t *testing.T) {
	for _, method := range []string{"GET", "POST"} {
		for _, body := range []string{"", "text"} {
			owner, other := startPair(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.RawQuery == "crash" {
					panic(http.ErrAbortHandler)
				}
			})
			// net/http replays only on reused connections.
			require.Equal(t, "200", other.do(other.request("GET", "k", nil)))
			request := other.request(method, "k?crash", strings.NewReader(body))
			request.Header.Set("Idempotency-Key", "1")
			require.Equal(t, "502 Bad Gateway", other.do(request))
			require.EqualValues(t, 2, owner.received.Load())
		}
	}
}

// A replica rejects a forwarded request with a 421 that repeats its Leasenode-Forwarded header, and the sender then
// retries. A handler that echoes all its headers in a 421 must not cause such a retry.
func TestHandlerCannotForgeARejection(t *testing.T) {
	owner, other := startPair(t, func(w http.ResponseWriter, r *http.Request) {
		maps.Copy(w.Header(), r.Header)
		w.WriteHeader(http.StatusMisdirectedRequest)
	})
	request := other.request("POST", "k", nil)
	request.Header.Set("Connection", "Leasenode-Forwarded")
	require.Equal(t, "421", other.do(request))
	require.EqualValues(t, 1, owner.received.Load())
}

// A client marks its own request as forwarded (hop.Mark), for a key that is owned elsewhere and for a free one. The
// replica owns neither, so it must reject both with 421.
func TestForgedHeaderNeitherServesNorForwards(t *testing.T) {
	owner, other := startPair(t, echo)
	for _, key := range []string{"k", "free"} {
		request := other.request("GET", key, nil)
		hop.Mark(request, hop.Destination{Key: key, Address: other.Address(), Owner: other.Holder().Owner()})
		require.Equal(t, "421", other.do(request))
	}
	require.Zero(t, owner.received.Load())
}

// Replica 0 owns the tenant "0", and replica 1 the tenant "1". A request for "0" is forwarded, and so gets a marker
// (the Leasenode-Forwarded header). Its handler copies all headers into four calls for "1": through each replica,
// with the same path and with another. The outer request and all four calls must get 200.
func TestMarkerDoesNotAffectANestedCall(t *testing.T) {
	store := newStore()
	replicas := []*replica{newServiceReplica(t, store, "http", "s"), newServiceReplica(t, store, "http", "s")}
	var saved atomic.Pointer[http.Header] // the latest request's headers, as middleware outside the router sees them
	for i, r := range replicas {
		handler := must(httproute.New(r.Replica, httproute.Config{})).Handler(
			func(r *http.Request) string { return r.Header.Get("Tenant") },
			http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				if req.Header.Get("Tenant") != "0" {
					return
				}
				header := saved.Load()
				header.Set("Tenant", "1")
				for _, via := range replicas {
					for _, path := range []string{"same", "other"} {
						nested := via.request("GET", path, nil)
						nested.Header = *header
						nested.Host = req.Host
						fmt.Fprint(w, via.do(nested), " ")
					}
				}
			}))
		r.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			saved.Store(new(req.Header.Clone()))
			handler.ServeHTTP(w, req)
		})
		r.server.Start()
		r.own(t, fmt.Sprint(i))
	}
	polltest.Eventually(t, time.Minute, "the replicas know each other", func() bool {
		return replicas[1].IsPeer(replicas[0].Address())
	})
	request := replicas[1].request("GET", "same", nil)
	request.Header.Set("Tenant", "0")
	// The first 200 is the outer request's status. Its body has those of the four calls.
	require.Equal(t, "200 200 200 200 200", replicas[1].do(request))
}

// A request must get 503 if the key's owner has published an address to which the router cannot forward it.
func TestUnusableOwnerIsUnavailable(t *testing.T) {
	store := newStore()
	r := newReplica(t, store, "http").handle(httproute.Config{RouteTimeout: 100 * time.Millisecond}, echo)
	r.server.Start()
	// The owner's address is missing, is this replica's under either name, refuses connections, or is not HTTP.
	alias := strings.Replace(r.Address(), "127.0.0.1", "localhost", 1)
	for i, address := range []string{"", r.Address(), alias, "http://127.0.0.1:1", "file:///etc"} {
		key := fmt.Sprint(i)
		must(store.Acquire(t.Context(), lease.AcquireRequest{
			Key:        key,
			Owner:      "other",
			TTL:        time.Hour,
			Attributes: map[string]string{ondemand.AddressAttribute: address},
		}))
		require.Equal(t, "503 Service Unavailable", r.do(r.request("POST", key, strings.NewReader("text"))))
	}
	require.Equal(t, "400 Bad Request", r.do(r.request("GET", "", nil)))
}

// A replica with TLS forwards requests to an owner with TLS, but responds 503 rather than send one in plain text.
func TestTLSRouterForwardsOnlyOverTLS(t *testing.T) {
	store := newStore()
	owner := newReplica(t, store, "https").handle(httproute.Config{}, echo)
	owner.server.EnableHTTP2 = true
	owner.server.StartTLS()
	offersHTTP2 := owner.server.Client().Transport.(*http.Transport).Clone().TLSClientConfig
	other := newReplica(t, store, "https").handle(httproute.Config{
		Transport: &http.Transport{TLSClientConfig: offersHTTP2},
	}, nil)
	other.server.StartTLS()
	owner.own(t, "k")
	for _, body := range []string{"", "text", strings.Repeat("x", 1<<20)} {
		require.Equal(t, strings.TrimSpace("200 "+body), other.do(other.request("POST", "k", strings.NewReader(body))))
	}
	start(t, store, echo).own(t, "plain")
	require.Equal(t, "503 Service Unavailable", other.do(other.request("GET", "plain", nil)))
}

// A fence cancels the context of a streaming handler. The client gets what the handler still writes, and then an error,
// so that the response does not look complete.
func TestStreamEndsAtTheFence(t *testing.T) {
	owner, other := startPair(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "first")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
		fmt.Fprint(w, lease.CodeOf(context.Cause(r.Context())))
	})
	response := must(other.server.Client().Do(other.request("GET", "k", nil)))
	defer response.Body.Close()
	lines := bufio.NewReader(response.Body)
	require.Equal(t, "first\n", must(lines.ReadString('\n')))
	owner.Holder().Close()
	rest, err := io.ReadAll(lines)
	require.Equal(t, "FENCED", string(rest))
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

// HTTP/1.0 has no chunks, so closing the connection normally would make the interrupted body look complete.
func TestCutResponseFailsForAnHTTP10Client(t *testing.T) {
	owner, other := startPair(t, func(w http.ResponseWriter, r *http.Request) {
		flush(w)
		<-r.Context().Done()
	})
	var bodies []io.Reader
	for _, via := range []*replica{owner, other} {
		conn := must(new(net.Dialer).DialContext(t.Context(), "tcp", via.server.Listener.Addr().String()))
		defer conn.Close()
		fmt.Fprint(conn, "GET /api/k HTTP/1.0\r\n\r\n")
		bodies = append(bodies, must(http.ReadResponse(bufio.NewReader(conn), nil)).Body)
	}
	owner.Holder().Close()
	for _, body := range bodies {
		_, err := io.ReadAll(body)
		require.Error(t, err)
	}
}

// The key is fenced during the handler. If the handler then sends no final response, the client must get 502
// instead of net/http's implicit 200. A response that the handler does send is left alone.
func TestFencedHandlerDoesNotSucceedByDefault(t *testing.T) {
	for _, test := range []struct {
		want    string
		respond func(http.ResponseWriter)
	}{
		{"502 Bad Gateway", func(http.ResponseWriter) {}},
		{"502 Bad Gateway", func(w http.ResponseWriter) { w.WriteHeader(http.StatusEarlyHints) }},
		{"409", func(w http.ResponseWriter) { w.WriteHeader(http.StatusConflict) }},
		{"200", func(w http.ResponseWriter) { w.(http.Flusher).Flush() }},
		{"200 text", func(w http.ResponseWriter) { fmt.Fprint(w, "text") }},
		{"200 text", func(w http.ResponseWriter) { must(io.CopyN(w, strings.NewReader("text"), 4)) }},
	} {
		r := newReplica(t, newStore(), "http")
		r.handle(httproute.Config{}, func(w http.ResponseWriter, _ *http.Request) {
			r.Holder().Close()
			test.respond(w)
		}).server.Start()
		require.Equal(t, test.want, r.do(r.request("POST", "k", nil)))
	}
}

// A handler notices a fence, and returns in the middle of its response. The router must abort that response even if
// it has not yet seen the fence itself. That is a race, so the test repeats it.
func TestFencedHandlerCannotTruncateSilently(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := must(ondemand.New(newStore(), ondemand.Config[int]{Address: "http://host:80"}))
		defer func() { require.NoError(t, r.Shutdown(t.Context())) }()
		router := must(httproute.New(r, httproute.Config{}))
		newKey := func(*http.Request) string { return rand.Text() }
		handler := router.Handler(newKey, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			fmt.Fprint(w, "part")
			route := router.Route(req.Context())
			go func() { _ = route.Lease.Release(t.Context()) }()
			for route.Lease.Held() { // notices the fence before the router does
				runtime.Gosched()
			}
		}))
		ctx := context.WithValue(t.Context(), http.ServerContextKey, new(http.Server))
		request := httptest.NewRequestWithContext(ctx, "GET", "/", nil)
		for range 200 {
			require.PanicsWithValue(t, http.ErrAbortHandler, func() {
				handler.ServeHTTP(httptest.NewRecorder(), request)
			})
		}
	})
}

// The handler drains its own replica, and so blocks until the drain timeout cancels the request. It then returns
// without a response, which must become a 502 instead of an implicit 200.
func TestDrainedHandlerDoesNotSucceedByDefault(t *testing.T) {
	r := must(ondemand.New(newStore(), ondemand.Config[int]{
		Address:      "http://host:80",
		DrainTimeout: time.Millisecond,
		Holder:       holder.Config{TTL: time.Hour},
	}))
	handler := must(httproute.New(r, httproute.Config{})).Handler(func(*http.Request) string { return "k" },
		http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) { _ = r.Drain(req.Context()) }))
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), "POST", "/", nil))
	require.NoError(t, r.Shutdown(t.Context()))
	require.Equal(t, http.StatusBadGateway, response.Code)
}

// One client never sends its body, and another never reads its response. Both handlers must be unblocked by a
// fence.
func TestStalledClientCannotKeepAKey(t *testing.T) {
	t.Parallel()
	entered := make(chan struct{})
	owner := start(t, newStore(), func(w http.ResponseWriter, r *http.Request) {
		var from io.Reader = r.Body
		if r.URL.Path == "download" {
			from = rand.Reader
		}
		entered <- struct{}{}
		_, _ = io.Copy(struct{ io.Writer }{w}, from)
	})
	for key, length := range map[string]int{"upload": 1, "download": 0} {
		owner.own(t, key)
		conn := must(new(net.Dialer).DialContext(t.Context(), "tcp", owner.server.Listener.Addr().String()))
		defer conn.Close()
		fmt.Fprintf(conn, "POST /api/%s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", key, length)
		<-entered
	}
	owner.Holder().Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	require.NoError(t, owner.Drain(ctx))
}

// Other replicas cache an owner's address for MaxAddressAge, so its server must stay up for that long after the release
// of its last key. The route busy delays that release until the test calls Done.
func TestShutdownOutlastsTheCachesOfOtherReplicas(t *testing.T) {
	owner, _ := startPair(t, echo)
	busy := must(owner.Resolve(t.Context(), "k"))
	defer busy.Done()
	result := make(chan error, 1)
	go func() { result <- owner.router.Shutdown(t.Context(), owner.server.Config) }()
	polltest.Eventually(t, time.Minute, "the replica asks clients to disconnect", func() bool {
		response := must(owner.server.Client().Do(owner.request("GET", "late", nil)))
		defer response.Body.Close()
		require.Equal(t, http.StatusOK, response.StatusCode)
		return response.Close
	})
	released := time.Now()
	busy.Done()
	require.NoError(t, <-result)
	require.True(t, time.Since(released) > ondemand.MaxAddressAge)
}

// nearDeadline reports a deadline, but does not end at it, so that a test need not race with it.
type nearDeadline struct{ context.Context }

func (nearDeadline) Deadline() (time.Time, bool) { return time.Now().Add(time.Second), true }

// The route busy blocks the drain. A forwarded request must still get its 502 when the deadline is near.
func TestShutdownRespondsToForwardedRequestsDuringASlowDrain(t *testing.T) {
	entered := make(chan struct{})
	_, other := startPair(t, func(_ http.ResponseWriter, r *http.Request) {
		close(entered)
		select {
		case <-r.Context().Done():
		case <-time.After(30 * time.Second):
		}
	})
	busy := must(other.Resolve(t.Context(), "busy"))
	result := make(chan error, 1)
	go func() {
		<-entered
		result <- other.router.Shutdown(nearDeadline{t.Context()}, other.server.Config)
	}()
	response := other.do(other.request("POST", "k", nil))
	busy.Done()
	require.NoError(t, <-result)
	require.Equal(t, "502 Bad Gateway", response)
}

// Likewise, a request that is still waiting for an owner must get its 503.
func TestShutdownRespondsToWaitingRequestsDuringASlowDrain(t *testing.T) {
	store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
	r := newReplica(t, store, "http").handle(httproute.Config{RouteTimeout: time.Hour}, echo)
	r.server.Start()
	busy := must(r.Resolve(t.Context(), "busy"))
	store.Hang()
	heal := time.AfterFunc(30*time.Second, store.Heal) // so that a failing test ends
	defer heal.Stop()
	result := make(chan error, 1)
	go func() { result <- r.router.Shutdown(nearDeadline{t.Context()}, r.server.Config) }()
	response := r.do(r.request("POST", "k", nil))
	store.Heal()
	busy.Done()
	require.NoError(t, <-result)
	require.Equal(t, "503 Service Unavailable", response)
}

func TestNewRejectsUnreachableAddresses(t *testing.T) {
	for _, address := range []string{
		"host:80",
		"http://:80",
		"http://0.0.0.0:80",
		"http://[::]:80",
		"http://host/path",
	} {
		r := must(ondemand.New(newStore(), ondemand.Config[int]{Address: address}))
		_, err := httproute.New(r, httproute.Config{})
		require.Equal(t, lease.CodeInvalid, lease.CodeOf(err))
		require.NoError(t, r.Shutdown(t.Context()))
	}
}

// BenchmarkLocalRequest compares the median latency over loopback with and without the router.
// The two alternate on one connection, so that noise affects both alike.
func BenchmarkLocalRequest(b *testing.B) {
	respond := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }
	withTimeout := func(w http.ResponseWriter, r *http.Request) {
		_, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		respond(w, r)
	}
	for _, keys := range []int{1, 1000} {
		b.Run(fmt.Sprint("empty/keys=", keys), func(b *testing.B) { compareLatency(b, keys, respond) })
		b.Run(fmt.Sprint("context/keys=", keys), func(b *testing.B) { compareLatency(b, keys, withTimeout) })
	}
}

func compareLatency(b *testing.B, keys int, handler http.HandlerFunc) {
	r := newReplica(b, newStore(), "http")
	router := must(httproute.New(r.Replica, httproute.Config{}))
	mux := http.NewServeMux()
	mux.Handle("/api/0/{key}", handler)
	mux.Handle("/api/1/{key}", router.Handler(func(r *http.Request) string { return r.PathValue("key") }, handler))
	r.server.Config.Handler = mux
	r.server.Start()
	for key := range keys {
		r.own(b, fmt.Sprint(key))
	}
	var latencies [2][]float64 // 0 is without the router, and 1 with it, as in the paths
	for i := 0; b.Loop(); i++ {
		for _, arm := range []int{i % 2, 1 - i%2} { // they take turns at going first
			request := r.request("GET", fmt.Sprintf("%d/%d", arm, i%keys), nil)
			began := time.Now()
			got := r.do(request)
			latencies[arm] = append(latencies[arm], float64(time.Since(began)))
			require.Equal(b, "200 ok", got)
		}
	}
	median := func(values []float64) float64 {
		slices.Sort(values)
		return values[len(values)/2]
	}
	bare := median(latencies[0])
	routed := median(latencies[1])
	b.ReportMetric(bare, "bare-ns")
	b.ReportMetric(routed, "routed-ns")
	b.ReportMetric(routed/bare, "routed/bare")
}
