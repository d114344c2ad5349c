package proxy

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// requestTracker has the requests in progress. It disconnects the clients that send or receive too slowly
// (--client-timeout), because each request can occupy a thread of the application. The zero value is ready, and safe
// for concurrent use.
type requestTracker struct {
	mu   sync.Mutex
	open map[*request]struct{}
}

// add begins to track a request. The caller must call remove before its handler returns.
func (t *requestTracker) add(req *request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.open == nil {
		t.open = map[*request]struct{}{}
	}
	t.open[req] = struct{}{}
}

func (t *requestTracker) remove(req *request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, req)
}

// tick runs once per second, and disconnects the clients that have exceeded timeout.
//
// Its result is for the detection of hangs: an application that is waiting for a slow client is silent without
// having hung. Of the requests that are waiting for their client, oldestBlocked is when the oldest was sent to the
// application. It is [core.Never] if there is none.
func (t *requestTracker) tick(timeout time.Duration) (oldestBlocked time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	oldestBlocked = core.Never
	for req := range t.open {
		transfer := req.meter.takeTransfer()
		req.meter.allowance.Tick(transfer) // charges for a blocked second, and credits for the bytes
		switch {
		case req.meter.allowance.Exceeds(timeout):
			req.timeOut()
		case transfer.Blocked:
			oldestBlocked = min(oldestBlocked, time.Duration(req.sentAt.Load()))
		}
	}
	return oldestBlocked
}

// clientMeter measures how fast the client of one request sends and receives.
type clientMeter struct {
	blockedCalls atomic.Int32   // the reads and writes in progress
	bytes        atomic.Int64   // read and written since the previous takeTransfer
	allowance    core.Allowance // how long the client has made the request wait; guarded by requestTracker.mu
}

func (m *clientMeter) beginWait() { m.blockedCalls.Add(1) }

func (m *clientMeter) endWait() { m.blockedCalls.Add(-1) }

func (m *clientMeter) addBytes(n int) { m.bytes.Add(int64(n)) }

// takeTransfer returns what the client has done since the previous call.
func (m *clientMeter) takeTransfer() core.Transfer {
	return core.Transfer{Bytes: m.bytes.Swap(0), Blocked: m.blockedCalls.Load() > 0}
}
