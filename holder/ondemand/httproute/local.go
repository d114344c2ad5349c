package httproute

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// This file serves a request whose key this replica owns.

// serveLocal calls the user's handler next, and cuts the request if route.Context ends, which means that the key is
// fenced or has to stop.
//
// A handler often just returns when its context ends, because that usually means that the client is gone. Here the
// client is still waiting, and net/http would send it an empty or partial 200. So serveLocal uses a
// [responseWriter] to see how far the response has got, and makes sure that the client sees a failure.
func (rt *Router[T]) serveLocal(w http.ResponseWriter, r *http.Request, route *ondemand.Route[T], next http.Handler) {
	local := &localRequest[T]{router: rt, route: route, request: r, response: responseWriter{ResponseWriter: w}}
	response := &local.response
	response.source = local
	local.Context, response.cancel = context.WithCancelCause(r.Context())
	defer response.finish()
	unbind := context.AfterFunc(route.Context, func() { response.cut(context.Cause(route.Context)) })
	defer unbind()

	next.ServeHTTP(response, r.WithContext(local))

	switch {
	case response.hijacked != nil: // the key stays in use until the connection, such as a WebSocket, is closed
		response.cancel(nil) // as net/http does when a handler returns
		<-response.hijacked.closed
	case response.truncated(): // it was cut midway, and would look complete
		response.abort(r)
	case !response.started: // the implicit 200 is right only if the key is still served here
		if err := cmp.Or(route.Lease.Check(), context.Cause(route.Context)); err != nil {
			err = fmt.Errorf("serve %q: %w: %w", route.Lease.Key(), httponce.ErrMaybeExecuted, err)
			rt.config.OnError(response, r, http.StatusBadGateway, err)
		}
	}
}

// localRequest is the context and the state of a request that is served locally, in one allocation.
type localRequest[T any] struct {
	context.Context
	router   *Router[T]
	route    *ondemand.Route[T]
	request  *http.Request
	response responseWriter
}

// beginStream implements [source]. It tells the replica that a move must not wait for this request.
func (l *localRequest[T]) beginStream() { l.route.Stream() }

// ended implements [source]. It reports whether the key can no longer be served here.
func (l *localRequest[T]) ended() bool { return !l.route.Lease.Held() || l.route.Context.Err() != nil }

// callerKey is the context key of the client's original request. If a handler calls the router for another key, the
// [forwarder] needs that request to reconstruct the URL.
type callerKey struct{}

// Value implements [context.Context], and adds two values: the route, whose context key is the router itself, and
// the request for [callerKey], unless an enclosing call has already provided one.
func (l *localRequest[T]) Value(key any) any {
	switch key {
	case l.router:
		return l.route
	case callerKey{}:
		if outer := l.Context.Value(key); outer != nil {
			return outer
		}
		return l.request
	}
	return l.Context.Value(key)
}

// Route returns the local route of the request with the context ctx, or nil outside of
// [Router.Handler]. The router calls its Done method.
func (rt *Router[T]) Route(ctx context.Context) *ondemand.Route[T] {
	route, _ := ctx.Value(rt).(*ondemand.Route[T])
	return route
}
