// Package httproute is net/http middleware that serves each request on the replica that owns its
// key. Start with [Router.Handler] and [Router.Serve].
//
// # Forwarding
//
// A request travels at most one hop. A replica that does not own the key of a forwarded request
// rejects it, and the first replica resolves the key again. A request is sent again only after such
// a rejection or a failure to connect, so it runs at most once, whatever its method. Streams and
// protocol upgrades are forwarded too.
//
// # Moves
//
// A key that has to move keeps serving while it waits for its requests, for up to
// [ondemand.Config.DrainTimeout]. That applies to every response, whatever its type: nothing shows
// whether an event stream is a subscription or a finite answer. A move does not wait for a stream,
// which here means a hijacked connection, such as a WebSocket.
//
// The router then cuts what remains. The request's context ends with [ondemand.ErrStopping], and the
// connection fails 200 ms later. A response that was cut never looks complete to its client.
//
// # Trust
//
// Requests, including their credentials, go to the address in the key's lease. Every client of the
// cluster with permission to acquire the key can set that address. Restrict the permission to your
// replicas, and use https addresses with your own CA. A router forwards only to addresses with the
// same scheme as its own.
//
// Forwarded requests have no privileges, and pass through all of the owner's middleware. Their
// Leasenode-Forwarded header is ignored if it is copied into another request.
package httproute

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/lease"
)

// Config configures a [Router]. The zero value selects the defaults.
type Config struct {
	// RouteTimeout limits the wait for a reachable owner, but not the handler. Keep it above the TTL,
	// so that requests outlast the leases of a crashed replica. Zero means 30 s.
	RouteTimeout time.Duration
	// ShutdownTimeout limits the shutdown of [Router.Serve]. Zero means 10 s more than the replica's
	// drain timeout, so 25 s by default.
	ShutdownTimeout time.Duration
	// Transport is cloned to forward requests; set it for TLS. Zero fields default to 2 s to connect,
	// 5 s for the TLS handshake, and 128 idle connections per replica for 2 s. IdleConnTimeout must be
	// below the servers' idle timeout, or requests can fail with 502. Proxy is ignored. HTTP/2, if it is
	// enabled, carries only the requests that arrived over it.
	Transport *http.Transport
	// OnError responds to a request that the router cannot serve; see [Router.Handler] for the status.
	// The default sends the status text, and logs err to [slog.Default] unless the client is at fault.
	OnError func(w http.ResponseWriter, r *http.Request, status int, err error)
}

// Router routes requests for one replica. It is safe for concurrent use.
type Router[T any] struct {
	replica   *ondemand.Replica[T]
	config    Config
	scheme    string
	transport httponce.Transport

	// Shutdown ends these three contexts in order.
	serving    context.Context // after it, clients are asked to disconnect
	routing    context.Context // after it, no request waits for an owner, and forwarded streams are cut
	forwarding context.Context // after it, forwarded requests are cut too

	stopServing, stopRouting, stopForwarding context.CancelFunc

	receiving sync.Map // the IDs (nonces) of the forwarded requests that are being served here; see isLeftover

	mu    sync.Mutex
	waits holder.Histogram // see [Metrics.OwnerWait]
}

// New returns a router for replica, whose address must have the form http://HOST:PORT or
// https://HOST:PORT. The error is a [*lease.InvalidError].
func New[T any](replica *ondemand.Replica[T], config Config) (*Router[T], error) {
	self, err := parseAddress(replica.Address())
	if err == nil && (config.RouteTimeout < 0 || config.ShutdownTimeout < 0) {
		err = &lease.InvalidError{
			Field:   "route_timeout or shutdown_timeout",
			Problem: "is negative",
			Limit:   "0 or more",
		}
	}
	if err != nil {
		return nil, fmt.Errorf("new router: %w", err)
	}

	config.RouteTimeout = cmp.Or(config.RouteTimeout, 30*time.Second)
	// Before a drain has begun, DrainTimeLeft is the whole drain timeout.
	config.ShutdownTimeout = cmp.Or(config.ShutdownTimeout, replica.DrainTimeLeft()+10*time.Second)
	if config.OnError == nil {
		config.OnError = respondWithStatus
	}

	rt := &Router[T]{
		replica:   replica,
		config:    config,
		scheme:    self.Scheme,
		transport: httponce.NewTransport(config.Transport),
		waits:     newWaits(),
	}
	rt.serving, rt.stopServing = context.WithCancel(context.Background())
	rt.routing, rt.stopRouting = context.WithCancel(context.Background())
	rt.forwarding, rt.stopForwarding = context.WithCancel(context.Background())
	replica.SetProbe(rt.probe)
	return rt, nil
}

// probe checks that another replica is reachable, before keys move there. It sends "OPTIONS *", to which net/http
// responds without calling a handler.
func (rt *Router[T]) probe(ctx context.Context, address string) error {
	peer, err := rt.parsePeer(address)
	if err != nil {
		return err
	}
	peer.Opaque = "*"
	request := &http.Request{Method: http.MethodOptions, URL: peer, ProtoMajor: 1, Header: http.Header{}}
	response, err := rt.transport.Send(ctx, request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func (rt *Router[T]) parsePeer(address string) (*url.URL, error) {
	peer, err := parseAddress(address)
	if err != nil || peer.Scheme != rt.scheme {
		return nil, fmt.Errorf("%q is not an %s address", address, rt.scheme)
	}
	return peer, nil
}

func parseAddress(address string) (*url.URL, error) {
	u, err := url.Parse(address)
	onlySchemeAndHost := err == nil && (address == "http://"+u.Host || address == "https://"+u.Host)
	if !onlySchemeAndHost || u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified() {
		return nil, &lease.InvalidError{
			Field:   "address",
			Problem: fmt.Sprintf("is %q", address),
			Limit:   "http://HOST:PORT or https://HOST:PORT, with a host that other replicas can reach",
		}
	}
	return u, nil
}

func respondWithStatus(w http.ResponseWriter, r *http.Request, status int, err error) {
	if status >= http.StatusInternalServerError && r.Context().Err() == nil {
		slog.WarnContext(r.Context(), "cannot route the request", "status", status, "error", err)
	}
	http.Error(w, http.StatusText(status), status)
}

// Handler returns a handler that calls next on the replica that owns the request's key. key must
// return the same result on every replica, and must not read the body.
//
// In next, [Router.Route] returns the lease and state, and the request's context also ends with
// [ondemand.Route.Context]. Reads and writes fail 200 ms after that, if the ResponseWriter supports
// [http.ResponseController]. The key is in use until next has returned and any connection that it
// hijacked is closed. The router closes that connection when the route ends. Requests for one key run
// concurrently.
//
// The router's own responses are:
//
//   - 400: the key is invalid, for example empty, or the body is unreadable.
//   - 413: the body exceeds an [http.MaxBytesReader] outside the router.
//   - 503, with Retry-After: the request was not executed, and is safe to retry.
//   - 502: the request may have been executed. The owner did not respond, or next returned without
//     a response after a fence or the drain timeout.
func (rt *Router[T]) Handler(key func(*http.Request) string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		k := key(r)
		// A replica that forwards a request adds a "marker", the Leasenode-Forwarded header. It names the key that the
		// sender has computed, which readMarker compares with k.
		marker, from := rt.readMarker(r, k)
		switch from {
		case fromMismatchedPeer: // the replicas have different key functions
			w.Header().Set(mismatchHeader, "1")
			reject(w, r)
		case fromPeer:
			rt.receive(w, r, marker, next)
		default:
			rt.serveClient(w, r, k, next)
		}
	})
}

// serveClient serves a request that no replica has forwarded.
func (rt *Router[T]) serveClient(w http.ResponseWriter, r *http.Request, key string, next http.Handler) {
	if r.Header[hop.Header] != nil { // the marker is invalid, or was copied from another request
		r = withoutMarker(r)
	}
	// During a shutdown, make the client reconnect, so that its load balancer can choose another replica.
	if rt.serving.Err() != nil && r.Header.Get("Upgrade") == "" {
		w.Header().Set("Connection", "close")
	}
	route, local := rt.replica.Local(key)
	if !local {
		rt.dispatch(w, r, key, next)
		return
	}
	defer route.Done()
	rt.serveLocal(w, r, route, next)
}

// Serve runs server on listener until ctx ends or the server fails, and then calls
// [Router.Shutdown]. It returns nil after a clean shutdown. For TLS, use [crypto/tls.NewListener].
func (rt *Router[T]) Serve(ctx context.Context, server *http.Server, listener net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() {
		defer stop()
		served <- server.Serve(listener)
	}()
	<-ctx.Done()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rt.config.ShutdownTimeout)
	defer cancel()
	err := rt.Shutdown(ctx, server)
	if failure := <-served; !errors.Is(failure, http.ErrServerClosed) {
		return errors.Join(failure, err)
	}
	return err
}

// Shutdown drains the replica, keeps serving for 2 s until the other replicas have stopped forwarding to it, and
// shuts down server and the replica. Requests that this replica is forwarding to others have until the drain
// timeout to finish, and forwarded streams are cut.
//
// Half a second before the deadline of ctx, requests that are being forwarded get 502, and those that wait for an owner
// get 503. If ctx ends, Shutdown closes the server, and leaves the remaining keys to [ondemand.Replica.Shutdown]. It
// returns an error if it had to close an active connection, or could not release a key.
//
// Use it instead of [http.Server.Shutdown], which closes connections that other replicas are about to use. They
// cannot tell whether those requests were executed.
func (rt *Router[T]) Shutdown(ctx context.Context, server *http.Server) error {
	defer rt.transport.CloseIdleConnections()
	rt.stopServing()
	// At the deadline, the server closes its connections. Give up earlier, so that the clients still get a response.
	giveUp := time.AfterFunc(retry.TimeLeft(ctx)-keystate.ShortRequest, func() {
		rt.stopRouting()
		rt.stopForwarding()
	})
	defer giveUp.Stop()

	_ = rt.replica.Drain(ctx) // the replica's Shutdown reports what is left
	// Other replicas may forward to this one until its address has expired from their caches.
	retry.Sleep(ctx, 2*ondemand.MaxAddressAge)

	endLimits := rt.limitRequests() // because server.Shutdown waits for all of them
	defer endLimits()
	err := server.Shutdown(ctx)
	if err != nil {
		err = fmt.Errorf("shut down the server: %w", errors.Join(err, server.Close()))
	}
	return errors.Join(err, rt.replica.Shutdown(ctx))
}

// limitRequests bounds the requests that remain at a shutdown. Those that are still looking for an owner get half a
// second (keystate.ShortRequest). Those that are being forwarded get the rest of the drain timeout, but at least as
// long. The caller must call end when the server has shut down.
func (rt *Router[T]) limitRequests() (end func()) {
	routingTimer := time.AfterFunc(keystate.ShortRequest, rt.stopRouting)
	forwardingTimer := time.AfterFunc(max(rt.replica.DrainTimeLeft(), keystate.ShortRequest), rt.stopForwarding)
	return func() {
		forwardingTimer.Stop()
		routingTimer.Stop()
		rt.stopRouting() // the server does not wait for streams, so it can finish before the timer has cut them
	}
}
