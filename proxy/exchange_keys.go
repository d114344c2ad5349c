package proxy

import (
	"cmp"
	"context"
	"net/http"

	"github.com/leasenode/leasenode/holder/ondemand"
)

// heldKeys has the keys that an exchange uses. There can be two, because a response can create one, as a login creates
// a session ID.
//
// An [ondemand.Route] keeps its key on this replica until Done is called. Its Context ends when the key must no longer
// be used.
type heldKeys struct {
	requested     *ondemand.Route[tenant] // nil for a request without a key; the router calls Done
	created       *ondemand.Route[tenant] // usually nil
	unbindCreated func() bool             // stops watching the context of created
}

// doneWithCreated lets the created key move, if there is one.
func (k *heldKeys) doneWithCreated() {
	if k.created != nil {
		k.unbindCreated()
		k.created.Done()
	}
}

// claimCreatedKey makes this replica the owner of a key that the response creates, such as a session ID
// in a Set-Cookie header. The rest of the response then needs that key's lease too. If the key already
// has an owner elsewhere, nothing changes.
func (e *exchange) claimCreatedKey(ctx context.Context, response *http.Response) error {
	key, err := e.instance.rules.Named(response)
	if err != nil {
		return err
	}
	isRequestKey := e.hasKey() && key == e.tenant().key
	if key == "" || isRequestKey { // no key was created
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, e.instance.routeTimeout())
	defer cancel()
	route, err := e.instance.replica.Claim(ctx, e.instance.Service+"/"+key)
	if err != nil {
		return err
	}
	isLocal := route.Lease != nil
	if isLocal {
		e.holdCreatedKey(route)
	}
	return nil
}

// holdCreatedKey keeps the created key here until the exchange or the route ends. Both call Done, which is idempotent.
func (e *exchange) holdCreatedKey(route *ondemand.Route[tenant]) {
	e.keys.created = route
	if e.upgraded() {
		route.Stream() // a WebSocket never ends by itself, so a move must not wait for it
	}
	// End the response if the created key is fenced or has to move.
	e.keys.unbindCreated = context.AfterFunc(route.Context, func() {
		_ = e.appBody.Close()
		e.noteCut(route)
		route.Done() // without waiting for a slow client
	})
}

// checkOwnership returns nil if the application owns the keys of the exchange.
func (e *exchange) checkOwnership() error {
	return cmp.Or(e.checkRoute(e.keys.requested), e.checkRoute(e.keys.created))
}

// checkRoute fails if the application was told to stop the key, if the lease is not held, or if the application has
// crashed or hung.
func (e *exchange) checkRoute(route *ondemand.Route[tenant]) error {
	switch {
	case route == nil:
		return nil
	// When a lease is fenced, the application is told to stop the key. A late renewal can make the lease valid again,
	// but the key stays stopped, so checking the lease is not enough.
	case route.State.stopped.Load():
		return ondemand.ErrStopping
	default:
		return cmp.Or(route.Lease.Check(), context.Cause(e.instance.alive))
	}
}
