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

// serveLocal calls next, and cuts it when the route ends. A handler often returns without a response when
// its context ends, because that usually means that the client is gone. Here the client is still
// waiting, and net/http would send it a 200, so serveLocal responds with an error.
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
	case response.hijacked != nil:
		response.cancel(nil) // as net/http does when a handler returns
		<-response.hijacked.closed
	case response.truncated():
		response.abort(r)
	case !response.started:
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

func (l *localRequest[T]) beginStream() { l.route.Stream() }

func (l *localRequest[T]) ended() bool { return !l.route.Lease.Held() || l.route.Context.Err() != nil }

// callerKey is the context key of the outermost request that is being served.
type callerKey struct{}

// Value provides the route, with the router as its key, and the request for [callerKey].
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
