package workload

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// drawn holds the random choices for one operation. All fields are always drawn, so that a response
// does not shift the random sequence.
type drawn struct {
	pause     time.Duration
	kind      history.Kind
	key       int
	ttl       time.Duration
	endpoint  int
	owner     int     // the client to impersonate
	twist     float64 // selects the field to falsify, if any
	retry     float64 // decides whether to retry the last acquire
	requestID string
}

// weights gives each kind's frequency in percent.
var weights = []struct {
	kind history.Kind
	of   int
}{
	{history.Acquire, 30},
	{history.Renew, 18},
	{history.Release, 9},
	{history.Forget, 5},
	{history.Evict, 2},
	{history.EvictNow, 2},
	{history.Retire, 4},
	{history.RetireWithFloor, 2},
	{history.Get, 19},
	{history.GetStale, 9},
}

func (c *caller) draw() drawn {
	d := drawn{
		pause:    around(c.random, c.Pause),
		kind:     kindAt(c.random.IntN(100)),
		key:      c.random.IntN(max(1, c.Keys)),
		ttl:      300*time.Millisecond + time.Duration(c.random.IntN(1200))*time.Millisecond,
		endpoint: c.random.IntN(len(c.Endpoints)),
		owner:    c.random.IntN(c.Clients),
		twist:    c.random.Float64(),
		retry:    c.random.Float64(),
	}
	long := time.Duration(c.random.IntN(3500)) * time.Millisecond
	if c.random.IntN(6) == 0 {
		d.ttl += long
	}
	d.requestID = fmt.Sprintf("%s-%016x", c.name, c.random.Uint64())
	return d
}

// kindAt maps a number in [0, 100) to a kind, according to the weights.
func kindAt(chance int) history.Kind {
	for _, w := range weights {
		chance -= w.of
		if chance < 0 {
			return w.kind
		}
	}
	return history.Get
}

// next builds an operation from d and the client's view of the key.
func (c *caller) next(d drawn) (history.Op, Endpoint) {
	to := c.Endpoints[d.endpoint]
	op := history.Op{Client: c.name, Kind: d.kind, Key: c.keyName(d.key)}
	if !to.admits(d.kind) || slices.Contains(c.Omit, d.kind) {
		op.Kind = history.Get
	}
	known := c.known[op.Key]
	switch op.Kind {
	case history.Get, history.GetStale, history.Retire, history.RetireWithFloor:
		return op, to
	case history.Evict, history.EvictNow:
		op.Epoch = max(1, known.epoch)
		return op, to
	case history.Acquire:
		if again := known.lastAcquire; d.retry < chanceToRetry(again) {
			op.Owner = again.Owner
			op.TTL = again.TTL
			op.RequestID = again.RequestID
			return op, to
		}
		op.RequestID = d.requestID
	default:
		op.Epoch = max(1, known.epoch)
	}

	op.Owner = c.name
	if d.kind == history.Acquire || d.kind == history.Renew {
		op.TTL = d.ttl
	}
	c.falsify(&op, d)
	return op, to
}

// chanceToRetry returns the probability of resending an acquire with the same request ID.
func chanceToRetry(previous history.Op) float64 {
	switch previous.Outcome {
	case history.Unknown:
		return 0.75
	case history.OK:
		return 0.15
	default: // no previous acquire
		return 0
	}
}

// falsify occasionally gives op a wrong owner or epoch.
func (c *caller) falsify(op *history.Op, d drawn) {
	const each = 0.06
	switch {
	case d.twist < each:
		op.Owner = clientName(d.owner)
	case d.twist < 2*each && op.Epoch > 1:
		op.Epoch--
	case d.twist < 3*each && op.Epoch > 0:
		op.Epoch++
	}
}

func (c *caller) keyName(n int) string {
	if c.Rotate <= 0 {
		return fmt.Sprintf("%sk%d", c.Prefix, n+1)
	}
	return fmt.Sprintf("%sk%d/%d", c.Prefix, n+1, c.now()/c.Rotate)
}

// around returns a random duration with that mean.
func around(random *rand.Rand, mean time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(2 * mean)))
}

func oneOf[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }
