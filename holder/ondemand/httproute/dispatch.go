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
	var route *ondemand.Route[T]
	// The forwarder may read the body into memory. From here on, f.request() is the request with its body unread.
	f, err := newForwarder(r, key)
	if err == nil {
		route, err = rt.reachOwner(w, f, key)
	}

	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	switch {
	case tooLarge:
		rt.config.OnError(w, r, http.StatusRequestEntityTooLarge, err)
	case f == nil: // the key is invalid, or the body is unreadable
		rt.config.OnError(w, r, http.StatusBadRequest, err)
	case errors.Is(err, httponce.ErrMaybeExecuted):
		rt.config.OnError(w, r, http.StatusBadGateway, err)
	case err != nil:
		w.Header().Set("Retry-After", "1")
		rt.config.OnError(w, f.request(), http.StatusServiceUnavailable, err)
	case route != nil:
		defer route.Done()
		rt.serveLocal(w, f.request(), route, next)
	default: // reachOwner has relayed the response of another replica
	}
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
	for n := 0; ; n++ {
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

		final := errors.Is(err, httponce.ErrMaybeExecuted) || // a retry could run the request twice
			errors.Is(err, errKeyMismatch) || // the owner derives another key from the request, and would do so again
			f.consumed // a part of a streamed body is gone
		if !final {
			waitedForRetry := retry.WaitForOwner(ctx, n)
			if waitedForRetry {
				continue
			}
		}
		return nil, fmt.Errorf("forward %q to %s: %w", key, route.Address, err)
	}
}
