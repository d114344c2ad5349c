package proxy

import (
	"context"
	"net/http"
	"sync/atomic"
)

// keylessRequests tracks the requests that name no tenant, such as /login. A shutdown waits for them, and then cancels
// any that remain. Package ondemand does the same for the requests that have a key.
type keylessRequests struct {
	allowed context.Context    // ends when the requests must stop
	cut     context.CancelFunc // cancels allowed
	count   atomic.Int64
}

func newKeylessRequests() *keylessRequests {
	k := &keylessRequests{}
	k.allowed, k.cut = context.WithCancel(context.Background())
	return k
}

// inProgress returns the number of requests, without WebSockets.
func (k *keylessRequests) inProgress() int64 { return k.count.Load() }

// passKeyless passes a request without a key to the application.
func (p *proxy) passKeyless(w http.ResponseWriter, r *http.Request, inst *instance) {
	if p.keyless.allowed.Err() != nil {
		p.respond(w, r, errUnreachable)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	unbind := context.AfterFunc(p.keyless.allowed, cancel)
	defer unbind()
	if !isWebSocket(r) { // a shutdown does not wait for those
		p.keyless.count.Add(1)
		defer p.keyless.count.Add(-1)
	}
	p.pass(w, r.WithContext(ctx), &exchange{instance: inst})
}
