package app

import (
	"context"
	"net/http"
	"sync"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// A server may share one window between the streams of an HTTP/2 connection, as net/http does. An upload that it does not
// read then blocks the others. So a key has a "lane" to itself while it has gRPC calls in progress: a transport, which has
// one connection unless the server's limit on streams calls for more.
//
// The lane then passes to another key. If it were closed instead, each occasional call would leave a port in TIME_WAIT.

// maxLanes leaves room in an application that has the common limit of 1,024 descriptors. Further keys share lanes.
const maxLanes = 512

// newGRPCTransport returns a transport for unencrypted HTTP/2, which buffers up to window bytes of each response.
func newGRPCTransport(dial dialFunc, window int64) httponce.Transport {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	return httponce.NewTransport(&http.Transport{
		DialContext: dial,
		Protocols:   &h2c,
		HTTP2:       &http.HTTP2Config{MaxReceiveBufferPerStream: int(window)},
	})
}

// lanes assigns lanes to keys. It is safe for concurrent use.
type lanes struct {
	dial   dialFunc
	window int64

	mu    sync.Mutex
	all   []*lane
	byKey map[string]*laneUse // the keys that have calls in progress
}

type lane struct {
	transport httponce.Transport
	keys      int // guarded by lanes.mu
}

type laneUse struct {
	lane  *lane
	calls int
}

func newLanes(dial dialFunc, window int64) *lanes {
	return &lanes{dial: dial, window: window, byKey: map[string]*laneUse{}}
}

// send sends a call of key, which keeps its lane until ctx ends. See [httponce.Transport.Send].
func (ls *lanes) send(ctx context.Context, key string, r *http.Request) (*http.Response, error) {
	l := ls.enter(key)
	context.AfterFunc(ctx, func() { ls.leave(key) })
	return l.transport.Send(ctx, r)
}

// enter returns the lane for a call of key. The caller must call leave.
func (ls *lanes) enter(key string) *lane {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	use := ls.byKey[key]
	if use == nil {
		use = &laneUse{lane: ls.chooseLocked()}
		use.lane.keys++
		ls.byKey[key] = use
	}
	use.calls++
	return use.lane
}

// chooseLocked returns the first free lane, so that the connections of the later ones time out. If none is free, it
// adds one, or else returns the one with the fewest keys.
func (ls *lanes) chooseLocked() *lane {
	var best *lane
	for _, l := range ls.all {
		if l.keys == 0 {
			return l
		}
		if best == nil || l.keys < best.keys {
			best = l
		}
	}
	if len(ls.all) < maxLanes {
		best = &lane{transport: newGRPCTransport(ls.dial, ls.window)}
		ls.all = append(ls.all, best)
	}
	return best
}

func (ls *lanes) leave(key string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	use := ls.byKey[key]
	use.calls--
	if use.calls == 0 {
		use.lane.keys--
		delete(ls.byKey, key)
	}
}

func (ls *lanes) closeIdleConnections() {
	ls.mu.Lock()
	all := ls.all // it only grows
	ls.mu.Unlock()
	for _, l := range all {
		l.transport.CloseIdleConnections()
	}
}
