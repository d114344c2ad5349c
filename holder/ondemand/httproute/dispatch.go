package httproute

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// This file handles a request whose key this replica is not serving when it arrives.

// dispatch finds the owner of key, and responds with the owner's response or an error. If the owner turns out to be
// this replica, it calls next.
func (rt *Router[T]) dispatch(w http.ResponseWriter, r *http.Request, key string, next http.Handler) {
	f, err := newForwarder(r, key) // may read the body into memory
	if isTooLarge(err) {
		rt.config.OnError(w, r, http.StatusRequestEntityTooLarge, err)
		return
	}
	if err != nil { // the key is invalid, or the body is unreadable
		rt.config.OnError(w, r, http.StatusBadRequest, err)
		return
	}

	localRoute, err := rt.reachOwner(w, f, key)
	switch {
	case isTooLarge(err):
		rt.config.OnError(w, r, http.StatusRequestEntityTooLarge, err)
	case errors.Is(err, httponce.ErrMaybeExecuted):
		rt.config.OnError(w, r, http.StatusBadGateway, err)
	case err != nil:
		w.Header().Set("Retry-After", "1")
		rt.config.OnError(w, f.request(), http.StatusServiceUnavailable, err)
	case localRoute != nil:
		defer localRoute.Done()
		rt.serveLocal(w, f.request(), localRoute, next)
	default: // reachOwner has relayed the response of another replica
	}
}

func isTooLarge(err error) bool {
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	return tooLarge
}

// reachOwner resolves the key and forwards the request, and repeats that while the key is changing owners. It
// returns one of:
//
//   - a route, if this replica turns out to be the owner;
//   - nil and no error, if it has relayed the response of another replica to w;
//   - an error, if the caller has to respond.
func (rt *Router[T]) reachOwner(w http.ResponseWriter, f *forwarder, key string) (*ondemand.Route[T], error) {
	ctx, cancel := context.WithTimeout(f.in.Context(), rt.config.RouteTimeout)
	defer cancel()
	ctx, giveUp := context.WithCancelCause(ctx)
	unbind := context.AfterFunc(rt.routing, func() { giveUp(ondemand.ErrClosed) }) // a shutdown ends the wait
	defer unbind()

	began := time.Now()
	waited := time.Duration(0)
	defer func() { rt.observeWait(waited) }()
	for attempt := 0; ; attempt++ {
		route, err := rt.replica.Resolve(ctx, key)
		waited = time.Since(began)
		if err != nil {
			return route, err
		}
		if route.Lease != nil { // the key is local
			return route, nil
		}

		owner, err := rt.parsePeer(route.Address)
		if err != nil {
			return nil, fmt.Errorf("forward %q: %w", key, err)
		}
		f.ownerName = route.Owner
		err = rt.forward(w, f, owner)
		if err == nil {
			return nil, nil
		}

		rt.replica.Invalidate(route) // so that the next Resolve does not return this owner from the cache

		forwardErr := fmt.Errorf("forward %q to %s: %w", key, route.Address, err)
		if !f.mayRetry(err) {
			return nil, forwardErr
		}
		inTime := retry.WaitForOwner(ctx, attempt)
		if !inTime {
			return nil, forwardErr
		}
	}
}

// mayRetry reports whether the request can be forwarded again after an attempt has failed with err.
func (f *forwarder) mayRetry(err error) bool {
	switch {
	case errors.Is(err, httponce.ErrMaybeExecuted): // a retry could run the request twice
		return false
	case errors.Is(err, errKeyMismatch): // the owner derives another key from the request, and would do so again
		return false
	case f.consumed: // a part of a streamed body is gone
		return false
	default:
		return true
	}
}
