package api

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/api/turns"
)

const (
	// clientCalls is how many calls of one client are served at the same time, renewals aside.
	// They are enough for thousands a second, and leave a short queue at the leader to others.
	clientCalls = 32
	// aloneCalls is the same for a client that has the leader for itself.
	aloneCalls = 1000
	// aloneTime is how long no other client has called then.
	aloneTime = time.Second
	// clientRenewals is how many renewals and releases of one client are served at the same time.
	clientRenewals = 256
	// clientWaiting is how many more may wait for their turn.
	clientWaiting = 4000
	// While throttledWaiting calls of a client wait, at most throttledBytes are read from each of
	// its connections in each throttledTime: some 100 calls a second. It is looked at again after
	// each throttledPause.
	throttledWaiting = 100
	throttledBytes   = 1 << 10
	throttledTime    = 100 * time.Millisecond
	throttledPause   = 5 * time.Millisecond
	// throttledPageFactor is how many times as long as a page of such a client took its next one
	// waits, up to throttledTime.
	throttledPageFactor = 9
	// renewalsPerCall is how many requests of a batch count as one call.
	renewalsPerCall = 32
	// clientHandshakes is how many TLS handshakes there are with one address at the same time.
	clientHandshakes = 64
	// queueTime is how long an acquire that waits for its key counts as a call, and so does a new
	// watch. After that they cost next to nothing.
	queueTime = 20 * time.Millisecond
)

// clientTurns are the turns of the clients of a node, so that none of them delays the others.
type clientTurns struct {
	calls, renewals *turns.Turns
	// pages are for what takes a processor for long: pages of listings, histories and watches.
	pages *turns.Turns
	// listings are for calls that get a page, which first wait for their client to read. Without
	// turns of their own they would take up the memory for the calls of others.
	listings *turns.Turns
	// handshakes are for new connections, whose client is known by its address only.
	handshakes *turns.Turns
	// budget counts large requests while they wait.
	budget *CallBudget

	mu sync.Mutex
	// latest is the client that has called last, and alternated when two calls in a row were of
	// different ones.
	latest     string
	alternated time.Time
}

// newClientTurns returns the turns for both servers of a node. leads reports whether it is the
// leader: a client that is alone at another node need not be alone.
func newClientTurns(leads func() bool, budget *CallBudget) *clientTurns {
	c := &clientTurns{budget: budget}
	constantly := func(most int) *turns.Turns {
		return turns.New(turns.Limits{Work: func() int { return most }, Waiting: clientWaiting})
	}
	nextToOthers := func(most int) *turns.Turns {
		return turns.New(turns.Limits{Waiting: clientWaiting, Work: func() int {
			if leads() && c.alone() {
				return aloneCalls
			}
			return most
		}})
	}
	c.handshakes, c.pages = constantly(clientHandshakes), constantly(max(1, runtime.GOMAXPROCS(0)/2))
	c.listings = constantly(clientCalls)
	c.calls, c.renewals = nextToOthers(clientCalls), nextToOthers(clientRenewals)
	return c
}

// register registers the gauge of waiting calls.
func (c *clientTurns) register(registry prometheus.Registerer) error {
	err := registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_throttled_calls",
		Help: "Calls on this node that wait since their client has many in progress already.",
	}, func() float64 {
		return float64(c.calls.AllWaiting() + c.renewals.AllWaiting() + c.pages.AllWaiting() + c.listings.AllWaiting())
	}))
	if err != nil {
		return fmt.Errorf("register the metric of throttled calls: %w", err)
	}
	return nil
}

// note notes that a client has called.
func (c *clientTurns) note(client string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.latest != "" && c.latest != client {
		c.alternated = time.Now()
	}
	c.latest = client
}

// alone reports whether only one client has called lately.
func (c *clientTurns) alone() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.alternated) > aloneTime
}

// floods reports whether a client sends far more calls than it is served.
func (c *clientTurns) floods(client string) bool {
	return c.calls.Waiting(client)+c.listings.Waiting(client) >= throttledWaiting
}

// takePage waits for the turn of a page of that client. While the client floods the node, the turn
// is followed by a pause: its pages would otherwise keep half of the processors busy.
func (c *clientTurns) takePage(ctx context.Context, client string) (done func(), err error) {
	done, err = c.pages.Take(ctx, client, 1)
	if err != nil || !c.floods(client) {
		return done, err
	}
	began, end := time.Now(), done
	return func() { time.AfterFunc(min(throttledPageFactor*time.Since(began), throttledTime), end) }, nil
}

// throttle slows down the reading of calls of a client that has many waiting already. The node
// would only spend its time on having them wait. It goes on with reading, since the client also
// says there that it has room for answers.
func (c *clientTurns) throttle(client string, b []byte) []byte {
	for range throttledTime / throttledPause {
		if !c.floods(client) {
			return b
		}
		time.Sleep(throttledPause)
	}
	return b[:min(len(b), throttledBytes)]
}

// unary is an interceptor that has each call wait for its client's turn.
func (c *clientTurns) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	conn := connOf(ctx)
	if conn == nil || !strings.HasPrefix(info.FullMethod, ourServices) {
		return handle(ctx, req)
	}
	c.note(conn.client)
	kind, weight, queues := c.calls, 1, false
	switch r := req.(type) {
	case interface{ GetPageSize() int32 }: // see budgetPages
		kind = c.listings
	case *leasepb.RenewRequest, *leasepb.ReleaseRequest:
		kind = c.renewals
	case *leasepb.BatchRenewRequest:
		kind = c.renewals
		weight += len(r.GetRenewals()) / renewalsPerCall
	case *leasepb.BatchReleaseRequest:
		kind = c.renewals
		weight += len(r.GetReleases()) / renewalsPerCall
	case *leasepb.AcquireRequest:
		queues = r.GetWaitMs() > 0
		if queues && r.GetWaitedMs() > 0 { // it must not lose its place in the queue
			kind = c.renewals
		}
	}
	// Small requests are limited by their number only, so that other clients cannot cause their rejection.
	dequeue := func() {}
	if bytes := decodedBytes(req); bytes > callOverhead && kind.WouldWait(conn.client, weight) {
		var err error
		if dequeue, err = c.budget.queue(bytes); err != nil {
			return nil, err
		}
	}
	done, err := kind.Take(ctx, conn.client, weight)
	dequeue()
	if err != nil {
		return nil, err
	}
	if queues {
		done = atMost(queueTime, done)
	}
	defer done()
	return handle(ctx, req)
}

// atMost returns a function that calls done unless that was done after d.
func atMost(d time.Duration, done func()) func() {
	timer := time.AfterFunc(d, done)
	return func() {
		if timer.Stop() {
			done()
		}
	}
}
