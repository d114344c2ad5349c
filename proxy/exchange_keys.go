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
	isRequestKey := e.hasKey() && key == e.tenant().key
	if key == "" || isRequestKey { // no key was created; err is set if the response has an invalid one
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, e.instance.routeTimeout())
	defer cancel()
	route, err := e.instance.replica.Claim(ctx, e.instance.Service+"/"+key)
	if err != nil {
		return err
	}
	if route.Lease == nil { // another replica owns the key
		return nil
	}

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
	return nil
}

// checkOwnership returns nil if the application owns the keys of the exchange.
func (e *exchange) checkOwnership() error {
	return cmp.Or(e.checkRoute(e.keys.requested), e.checkRoute(e.keys.created))
}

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

// noteCut records that a connection for the route's key has just ended without a complete response. The application
// may react by saving the tenant's state, so the key is kept for [Config.GracePeriod].
func (e *exchange) noteCut(route *ondemand.Route[tenant]) {
	if route == nil {
		return
	}
	route.State.cutAt.Store(int64(e.instance.now()))
	if e.upgraded() {
		route.State.socketCutAt.Store(int64(e.instance.now()))
	}
	if e.isStream() {
		e.logCutStream(route)
	}
}

// isStream reports whether the response is a WebSocket, or has a body of unknown length.
func (e *exchange) isStream() bool {
	return e.upgraded() || (e.appResponse != nil && e.appResponse.ContentLength < 0)
}

// logCutStream logs the first of a tenant's streams that ends because its key stops or is fenced.
func (e *exchange) logCutStream(route *ondemand.Route[tenant]) {
	reason := cmp.Or(context.Cause(route.Context), route.Lease.Check())
	if reason == nil || e.instance.ended() { // the client or the application has ended the stream
		return
	}
	route.State.logCut.Do(func() {
		e.instance.Log.Warn("cutting the streams of the key", "key", route.Lease.Key(), "reason", reason)
	})
}
