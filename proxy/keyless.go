package proxy

import (
	"context"
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/ondemand"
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
func (p *proxy) passKeyless(req *request, inst *instance) error {
	if p.keyless.allowed.Err() != nil {
		return errUnreachable
	}
	e := newExchange(inst, req, nil)
	unbind := context.AfterFunc(p.keyless.allowed, func() { e.end(ondemand.ErrStopping) })
	defer unbind()
	if !isUpgrade(req.in) { // a shutdown does not wait for those
		p.keyless.count.Add(1)
		defer p.keyless.count.Add(-1)
	}
	return p.pass(e)
}
