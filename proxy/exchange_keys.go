package proxy

import (
	"cmp"
	"context"
	"net/http"

	"github.com/leasenode/leasenode/holder/ondemand"
)

// heldKeys has the keys that an exchange, one request with its response, depends on. Usually that is only the key in
// the request. But a response can also create a key. For example, if the keys are session cookies, the response to a
// login sets a new one. The application already has that key's state, so this replica must become its owner.
//
// Each key is held through an [ondemand.Route], which keeps the key on this replica until its Done method is called.
// The route's Context ends when the key must no longer be used.
type heldKeys struct {
	requested     *ondemand.Route[tenant] // nil for a request without a key; the router calls Done
	created       *ondemand.Route[tenant] // usually nil
	unbindCreated func() bool             // stops watching the context of created
}

// doneWithCreated ends the exchange's hold on the created key, if there is one, so that the key can move again.
func (k *heldKeys) doneWithCreated() {
	if k.created != nil {
		k.unbindCreated()
		k.created.Done()
	}
}

// claimCreatedKey makes this replica the owner of the key that response creates, if any. The rest of the response is
// then sent only while that key's lease is held too. If another replica already owns the key, nothing changes.
func (e *exchange) claimCreatedKey(ctx context.Context, response *http.Response) error {
	key, err := e.instance.rules.Named(response) // from a Set-Cookie header, for example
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

// holdCreatedKey keeps the created key on this replica until the exchange ends, or the route's Context does. Both
// events call route.Done, which is idempotent.
func (e *exchange) holdCreatedKey(route *ondemand.Route[tenant]) {
	e.keys.created = route
	if e.upgraded() {
		route.Stream() // a WebSocket never ends by itself, so a move must not wait for it
	}
	// End the response if the created key is fenced or has to move.
	e.keys.unbindCreated = context.AfterFunc(route.Context, func() {
		_ = e.appBody.Close()
		e.noteCut(route) // gives the application time to save the key's state before a release
		route.Done()     // without waiting for a slow client
	})
}

// checkOwnership returns nil if the application owns the keys of the exchange.
func (e *exchange) checkOwnership() error {
	return cmp.Or(e.checkRoute(e.keys.requested), e.checkRoute(e.keys.created))
}

func (e *exchange) checkRoute(route *ondemand.Route[tenant]) error {
	if route == nil {
		return nil
	}
	return route.Check()
}
