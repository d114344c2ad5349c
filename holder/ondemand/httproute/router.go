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
// # Trust
//
// Requests, including their credentials, go to the address in the key's lease. Every client of the
// cluster with permission to acquire the key can set that address. Restrict the permission to your
// replicas, and use https addresses with your own CA. A router forwards only to addresses with the
// same scheme as its own.
//
// Forwarded requests have no privileges, and pass through all of the owner's middleware. A client
// that forges the Leasenode-Forwarded header only gets a 421 response instead of being forwarded.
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
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
)

// responseGrace is how long a canceled handler can still use its connection, to send an error.
const responseGrace = 5 * time.Second

// Config configures a [Router]. The zero value selects the defaults.
type Config struct {
	// RouteTimeout limits the wait for a reachable owner, but not the handler. Keep it above the TTL,
	// so that requests outlast the leases of a crashed replica. Zero means 30 s.
	RouteTimeout time.Duration
	// ShutdownTimeout limits the shutdown of [Router.Serve]. Zero means 25 s.
	ShutdownTimeout time.Duration
	// Transport is cloned to forward requests; set it for TLS. Zero fields default to 2 s to connect,
	// 5 s for the TLS handshake, 1 min for the response header, and 128 idle connections per replica
	// for 2 s. IdleConnTimeout must be below the servers' idle timeout, or requests can fail with 502.
	Transport *http.Transport
	// OnError responds to a request that the router cannot serve; see [Router.Handler] for the status.
	// The default sends the status text, and logs err to [slog.Default] unless the client is at fault.
	OnError func(w http.ResponseWriter, r *http.Request, status int, err error)
}

// Router routes requests for one replica. It is safe for concurrent use.
type Router[T any] struct {
	replica  *ondemand.Replica[T]
	config   Config
	scheme   string
	draining atomic.Bool
}

// New returns a router for replica, whose address must have the form http://HOST:PORT or
// https://HOST:PORT. The error is a [*lease.InvalidError].
func New[T any](replica *ondemand.Replica[T], config Config) (*Router[T], error) {
	self, err := parseAddress(replica.Address())
	if err == nil && min(config.RouteTimeout, config.ShutdownTimeout) < 0 {
		err = &lease.InvalidError{Field: "route_timeout or shutdown_timeout", Problem: "is negative", Limit: "0 or more"}
	}
	if err != nil {
		return nil, fmt.Errorf("new router: %w", err)
	}
	config.RouteTimeout = cmp.Or(config.RouteTimeout, 30*time.Second)
	config.ShutdownTimeout = cmp.Or(config.ShutdownTimeout, 25*time.Second)
	config.Transport = newTransport(config.Transport)
	if config.OnError == nil {
		config.OnError = respondWithStatus
	}
	rt := &Router[T]{replica: replica, config: config, scheme: self.Scheme}
	replica.SetProbe(rt.probe)
	return rt, nil
}

// probe sends "OPTIONS *", to which net/http responds without calling a handler.
func (rt *Router[T]) probe(ctx context.Context, address string) error {
	peer, err := rt.parsePeer(address)
	if err != nil {
		return err
	}
	peer.Opaque = "*"
	request := &http.Request{Method: http.MethodOptions, URL: peer, Header: http.Header{}}
	response, err := rt.config.Transport.RoundTrip(request.WithContext(ctx))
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
	if err != nil || (address != "http://"+u.Host && address != "https://"+u.Host) || u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified() {
		return nil, &lease.InvalidError{Field: "address", Problem: fmt.Sprintf("is %q", address), Limit: "http://HOST:PORT or https://HOST:PORT, with a host that other replicas can reach"}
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
// [ondemand.Route.Context]. Reads and writes fail 5 s after that, if the ResponseWriter supports
// [http.ResponseController]. The key is in use until next returns, so a handler that hijacks the
// connection must not return before it has finished. Requests for one key run concurrently.
//
// The router's own responses are:
//
//   - 400: the key is invalid, for example empty, or the body is unreadable.
//   - 503, with Retry-After: the request was not executed, and is safe to retry.
//   - 502: the request may have been executed. The owner did not respond, or next returned without
//     a response after a fence or the drain timeout.
func (rt *Router[T]) Handler(key func(*http.Request) string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if rt.draining.Load() && r.Header.Get("Upgrade") == "" {
			w.Header().Set("Connection", "close")
		}
		k, forwarded := key(r), len(r.Header[forwardedHeader]) > 0
		route, local := rt.replica.Local(k)
		switch {
		case !local && forwarded:
			rejectForwarded(w, r)
			return
		case !local:
			if route, r = rt.dispatch(w, r, k); route == nil {
				return
			}
		}
		defer route.Done()
		if forwarded {
			r = acceptForwarded(w, r)
		}
		rt.serveLocal(w, r, route, next)
	})
}

// serveLocal calls next, and responds for it if it just returns when its route ends. Unlike with other
// cancellations, the client is still waiting, and net/http would send it a 200.
func (rt *Router[T]) serveLocal(w http.ResponseWriter, r *http.Request, route *ondemand.Route[T], next http.Handler) {
	local := &localRequest[T]{router: rt, route: route, response: responseWriter{ResponseWriter: w}}
	local.Context, local.cancel = context.WithCancelCause(r.Context())
	defer local.cancel(nil)
	local.interrupted.Add(1)
	stop := context.AfterFunc(route.Context, local.interrupt)
	defer func() {
		if !stop() {
			local.interrupted.Wait() // w is invalid once the handler has returned
		}
	}()
	next.ServeHTTP(&local.response, r.WithContext(local))
	if local.response.started {
		return
	}
	if err := cmp.Or(route.Lease.Check(), context.Cause(route.Context)); err != nil {
		rt.config.OnError(w, r, http.StatusBadGateway, fmt.Errorf("serve %q: %w: %w", route.Lease.Key(), errMaybeExecuted, err))
	}
}

// localRequest is the context and the state of a request that is served locally, in one allocation.
type localRequest[T any] struct {
	context.Context
	cancel      context.CancelCauseFunc
	router      *Router[T]
	route       *ondemand.Route[T]
	response    responseWriter
	interrupted sync.WaitGroup
}

func (l *localRequest[T]) Value(key any) any {
	if key == l.router {
		return l.route
	}
	return l.Context.Value(key)
}

// interrupt runs when the route ends. Cancellation alone does not unblock reads and writes, so a
// stalled client could keep the key from stopping.
func (l *localRequest[T]) interrupt() {
	defer l.interrupted.Done()
	conn, deadline := http.NewResponseController(l.response.ResponseWriter), time.Now().Add(responseGrace)
	_ = conn.SetReadDeadline(deadline) // without support, only the server's timeouts apply
	_ = conn.SetWriteDeadline(deadline)
	l.cancel(context.Cause(l.route.Context))
}

// Route returns the local route of the request with the context ctx, or nil outside of
// [Router.Handler]. The router calls its Done method.
func (rt *Router[T]) Route(ctx context.Context) *ondemand.Route[T] {
	route, _ := ctx.Value(rt).(*ondemand.Route[T])
	return route
}

// dispatch returns a local route and the request to serve, or nil if it has responded.
func (rt *Router[T]) dispatch(w http.ResponseWriter, r *http.Request, key string) (*ondemand.Route[T], *http.Request) {
	if err := lease.ValidateKey(key); err != nil {
		rt.config.OnError(w, r, http.StatusBadRequest, err)
		return nil, nil
	}
	f, err := newForwarder(rt.config.Transport, r)
	if err != nil {
		rt.config.OnError(w, r, http.StatusBadRequest, err)
		return nil, nil
	}
	route, err := rt.reachOwner(w, f, key)
	switch {
	case errors.Is(err, errMaybeExecuted):
		rt.config.OnError(w, r, http.StatusBadGateway, err)
	case err != nil:
		w.Header().Set("Retry-After", "1")
		rt.config.OnError(w, r, http.StatusServiceUnavailable, err)
	case route != nil:
		return route, f.request()
	}
	return nil, nil
}

// reachOwner returns a local route, or nil once it has relayed the response of a remote owner.
func (rt *Router[T]) reachOwner(w http.ResponseWriter, f *forwarder, key string) (*ondemand.Route[T], error) {
	ctx, cancel := context.WithTimeout(f.in.Context(), rt.config.RouteTimeout)
	defer cancel()
	for n := 0; ; n++ {
		route, err := rt.replica.Resolve(ctx, key)
		if err != nil || route.Lease != nil {
			return route, err
		}
		owner, err := rt.parsePeer(route.Address)
		if err != nil {
			return nil, fmt.Errorf("forward %q: %w", key, err)
		}
		replaced := func(ctx context.Context) bool { return rt.awaitReplacement(ctx, key, route.Address) }
		if err = f.forward(w, owner, replaced); err == nil {
			return nil, nil
		}
		rt.replica.Invalidate(route)
		if errors.Is(err, errMaybeExecuted) || f.consumed || !retry.Wait(ctx, n) {
			return nil, fmt.Errorf("forward %q to %s: %w", key, route.Address, err)
		}
	}
}

// awaitReplacement tells a hung owner from a slow one by its lease. It returns true once the replica
// at address has lost key and has had time to respond, or false when ctx ends.
func (rt *Router[T]) awaitReplacement(ctx context.Context, key, address string) bool {
	for retry.Sleep(ctx, ondemand.MaxAddressAge) {
		route, err := rt.replica.Resolve(ctx, key)
		if err != nil {
			continue
		}
		route.Done()
		if route.Address != address {
			return retry.Sleep(ctx, responseGrace)
		}
	}
	return false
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

// Shutdown drains the replica, keeps serving for 2 s until the other replicas have stopped
// forwarding to it, and shuts down server and the replica. If ctx ends first, it closes the server,
// fences the remaining leases, and returns an error.
//
// Use it instead of [http.Server.Shutdown], which closes connections that other replicas are about to
// use. They cannot tell whether those requests were executed.
func (rt *Router[T]) Shutdown(ctx context.Context, server *http.Server) error {
	defer rt.config.Transport.CloseIdleConnections()
	rt.draining.Store(true)
	_ = rt.replica.Drain(ctx) // the replica's Shutdown reports what is left
	retry.Sleep(ctx, 2*ondemand.MaxAddressAge)
	err := server.Shutdown(ctx)
	if err != nil {
		err = fmt.Errorf("shut down the server: %w", errors.Join(err, server.Close()))
	}
	return errors.Join(err, rt.replica.Shutdown(ctx))
}
