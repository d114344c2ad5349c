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

// serveLocal runs next, the user's handler. If the key is fenced or has to move meanwhile, route.Context ends, and the
// request is "cut": its context is canceled, and its reads and writes soon fail.
//
// A handler often just returns when its context ends, because that usually means that the client is gone. Here the
// client is still waiting, and net/http would send it an empty or partial 200. So serveLocal uses a
// [responseWriter] to see how far the response has got, and makes sure that the client sees a failure.
func (rt *Router[T]) serveLocal(w http.ResponseWriter, r *http.Request, route *ondemand.Route[T], next http.Handler) {
	local := rt.newLocalRequest(w, r, route)
	response := &local.response
	defer response.finish() // makes later cuts do nothing, and closes a hijacked connection
	unbind := context.AfterFunc(route.Context, func() { response.cut(context.Cause(route.Context)) })
	defer unbind()

	next.ServeHTTP(response, r.WithContext(local))

	switch {
	case response.hijacked != nil:
		// The handler has taken over the connection, as for a WebSocket, and may have left it to a goroutine. End the
		// request's context, as net/http does after a handler. But keep the key in use, by not returning, until that
		// goroutine or a cut closes the connection.
		response.cancel(nil)
		<-response.hijacked.closed
	case response.truncated():
		// The response was cut midway, and has no Content-Length by which the client could notice. Make the client's
		// read of the body fail.
		response.abort(r)
	case !response.started():
		// The handler has written nothing, so net/http would send 200. Send 502 instead if the key is fenced or
		// stopping, because the handler may have given up for that reason.
		if err := cmp.Or(route.Lease.Check(), context.Cause(route.Context)); err != nil {
			err = fmt.Errorf("serve %q: %w: %w", route.Lease.Key(), httponce.ErrMaybeExecuted, err)
			rt.config.OnError(response, r, http.StatusBadGateway, err)
		}
	}
}

// localRequest has two roles, to save an allocation. It is the context that the handler gets, and the [source] through
// which the [responseWriter] reaches the key's route.
type localRequest[T any] struct {
	context.Context
	router   *Router[T]
	route    *ondemand.Route[T]
	request  *http.Request
	response responseWriter
}

func (rt *Router[T]) newLocalRequest(
	w http.ResponseWriter, r *http.Request, route *ondemand.Route[T],
) *localRequest[T] {
	ctx, cancel := context.WithCancelCause(r.Context())
	local := &localRequest[T]{Context: ctx, router: rt, route: route, request: r}
	local.response = responseWriter{ResponseWriter: w, source: local, cancel: cancel}
	return local
}

// beginStream implements [source]. It is called when the handler hijacks the connection, as for a WebSocket. That may
// stay open forever, so it tells the replica not to wait for this request before moving the key to another replica.
func (l *localRequest[T]) beginStream() { l.route.Stream() }

// cutIsImminent implements [source]. It reports whether the key can no longer be served here.
func (l *localRequest[T]) cutIsImminent() bool {
	return !l.route.Lease.Held() || l.route.Context.Err() != nil
}

// callerKey is the context key of the client's original request. Suppose that the handler of key A passes a request for
// key B to the router, and B is on another replica. The [forwarder] then needs the client's request to reconstruct the
// URL.
type callerKey struct{}

// Value implements [context.Context].
func (l *localRequest[T]) Value(key any) any {
	switch key {
	case l.router: // for Router.Route
		return l.route
	case callerKey{}:
		return l.outermostRequest()
	}
	return l.Context.Value(key)
}

// outermostRequest returns the client's request, even if this handler was called by that of another local key.
func (l *localRequest[T]) outermostRequest() any {
	if outer := l.Context.Value(callerKey{}); outer != nil {
		return outer
	}
	return l.request
}

// Route gives a handler the lease and the state of its key. ctx is the request's context. It returns nil outside of
// [Router.Handler]. The handler need not call [ondemand.Route.Done], because the router does.
func (rt *Router[T]) Route(ctx context.Context) *ondemand.Route[T] {
	route, _ := ctx.Value(rt).(*ondemand.Route[T])
	return route
}
