package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// ClientOptions configures [Clients].
type ClientOptions struct {
	Seed    uint64
	Clients int
	// Keys is the number of keys in use at a time. Their names start with Prefix.
	Keys   int
	Prefix string
	// Endpoints lists the nodes to call. Each operation picks one at random.
	Endpoints []Endpoint
	// Now is the harness's clock.
	Now func() time.Duration
	// Timeout limits each operation. The default is 1 s.
	Timeout time.Duration
	// Pause is the mean delay between a client's operations. The default is 50 ms.
	Pause time.Duration
	// Rotate is how often clients switch to new keys, which keeps each key's history short enough
	// to check. 0 disables rotation.
	Rotate time.Duration
	// Omit are kinds of operations that are replaced by reads.
	Omit []history.Kind
	Sink OpSink
}

const (
	defaultTimeout = time.Second
	defaultPause   = 50 * time.Millisecond
)

// Clients sends random operations until ctx is done, then waits for those in flight.
func Clients(ctx context.Context, o ClientOptions) {
	if o.Timeout <= 0 {
		o.Timeout = defaultTimeout
	}
	if o.Pause <= 0 {
		o.Pause = defaultPause
	}

	var all sync.WaitGroup
	for n := range o.Clients {
		c := &caller{
			ClientOptions: o,
			number:        n,
			name:          clientName(n),
			known:         map[string]knowledge{},
			random:        rand.New(rand.NewPCG(o.Seed, uint64(n)+clientStream)),
			now:           o.Now, timeout: o.Timeout, sink: o.Sink,
		}
		all.Go(func() { c.loop(ctx) })
	}
	all.Wait()
}

func clientName(n int) string { return fmt.Sprintf("c%d", n+1) }

// caller is one client. Its invoker sends an operation once, and records it.
type caller struct {
	ClientOptions
	invoker
	number int
	name   string
	random *rand.Rand
	known  map[string]knowledge // by key
	held   string               // the key that the client believes it holds, or ""
}

// knowledge is what a client remembers of a key.
type knowledge struct {
	epoch       uint64     // latest observed
	lastAcquire history.Op // the latest acquire that succeeded or may have; the client sometimes retries it
}

// loop draws random choices, turns them into an operation on some node, sends it, and learns from the response.
func (c *caller) loop(ctx context.Context) {
	for {
		d := c.draw()
		if !wakeup.Sleep(ctx, d.pause) {
			return
		}
		op, to := c.next(d)
		op = c.invoke(ctx, to, op)
		c.learn(op)
	}
}

// learn updates the client's view of a key from op.
func (c *caller) learn(op history.Op) {
	known := c.known[op.Key]
	if op.Record.Epoch > 0 {
		known.epoch = op.Record.Epoch
	}
	if op.Kind == history.Acquire && (op.Outcome == history.Unknown || op.Outcome == history.OK) {
		known.lastAcquire = op
	}
	c.known[op.Key] = known

	// A falsified request is rejected too. The client then abandons a valid lease, so some leases expire.
	released := op.Kind == history.Release && op.Outcome == history.OK
	switch {
	case op.Kind == history.Acquire && op.Outcome == history.OK && op.Owner == c.name:
		c.held = op.Key
	case op.Key == c.held && (released || op.Outcome == history.Lost):
		c.held = ""
	}
}
