package proxy

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// cutRecord says when a tenant's connections to the application were last "cut": closed in the middle of a response.
// Its times are monotonic. It is safe for concurrent use.
type cutRecord struct {
	anyAt       atomic.Int64
	webSocketAt atomic.Int64
	logOnce     sync.Once // a tenant can have thousands of streams, so only the first cut is logged
}

func (c *cutRecord) reset() {
	c.noteAny(core.LongAgo)
	c.noteWebSocket(core.LongAgo)
}

func (c *cutRecord) noteAny(at time.Duration) { c.anyAt.Store(int64(at)) }

func (c *cutRecord) noteWebSocket(at time.Duration) { c.webSocketAt.Store(int64(at)) }

func (c *cutRecord) latest() core.Cuts {
	return core.Cuts{Any: time.Duration(c.anyAt.Load()), WebSocket: time.Duration(c.webSocketAt.Load())}
}

// noteCut records that a connection for the route's key has just ended without a complete response. The application
// may react by saving the tenant's state, so the key is kept for [Config.GracePeriod].
func (e *exchange) noteCut(route *ondemand.Route[tenant]) {
	if route == nil {
		return
	}
	route.State.cuts.noteAny(e.instance.now())
	if e.upgraded() {
		route.State.cuts.noteWebSocket(e.instance.now())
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
	route.State.cuts.logOnce.Do(func() {
		e.instance.Log.Warn("cutting the streams of the key", "key", route.Lease.Key(), "reason", reason)
	})
}
