package workload

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file chooses the operations of [Clients], in two steps. draw() makes all random choices. next() combines them
// with what the client has learned from responses: each key's latest epoch, its own last acquire, and the
// key that it holds.

// drawn holds the random choices for one operation. All fields are always drawn, even if they go unused.
// Otherwise one different response would change all later choices of the same seed.
type drawn struct {
	pause       time.Duration
	kind        history.Kind
	key         int
	ttl         time.Duration
	endpoint    int
	owner       int     // the client to impersonate, if the owner is falsified
	falsifyRoll float64 // from 0 to 1; selects the field to falsify, if any
	retryRoll   float64 // from 0 to 1; decides whether to retry the last acquire
	holderRoll  float64 // from 0 to 1; decides whether to renew or release the key that the client holds
	requestID   string
}

// A client that holds a key mostly renews or releases it. On a random key, those would nearly always be rejected.
const (
	chanceToRenew   = 0.5
	chanceToRelease = 0.2
)

// weights gives each kind's frequency in percent, among the operations on a random key.
var weights = []struct {
	kind    history.Kind
	percent int
}{
	{history.Acquire, 41},
	{history.Renew, 4},
	{history.Release, 2},
	{history.Forget, 5},
	{history.Evict, 2},
	{history.EvictNow, 2},
	{history.Retire, 4},
	{history.RetireWithFloor, 2},
	{history.Get, 25},
	{history.GetStale, 13},
}

func (c *caller) draw() drawn {
	d := drawn{
		pause:       around(c.random, c.Pause),
		kind:        kindAt(c.random.IntN(100)),
		key:         c.random.IntN(max(1, c.Keys)),
		ttl:         300*time.Millisecond + time.Duration(c.random.IntN(1200))*time.Millisecond,
		endpoint:    c.random.IntN(len(c.Endpoints)),
		owner:       c.random.IntN(c.Clients),
		falsifyRoll: c.random.Float64(),
		retryRoll:   c.random.Float64(),
		holderRoll:  c.random.Float64(),
	}
	// Most TTLs are 0.3 to 1.5 s. One in six is up to 3.5 s longer.
	extraTTL := time.Duration(c.random.IntN(3500)) * time.Millisecond
	if c.random.IntN(6) == 0 {
		d.ttl += extraTTL
	}
	d.requestID = fmt.Sprintf("%s-%016x", c.name, c.random.Uint64())
	return d
}

// kindAt maps a number in [0, 100) to a kind, according to the weights.
func kindAt(chance int) history.Kind {
	for _, w := range weights {
		chance -= w.percent
		if chance < 0 {
			return w.kind
		}
	}
	return history.Get
}

// next builds an operation from d and the client's view of the key.
func (c *caller) next(d drawn) (history.Op, Endpoint) {
	to := c.Endpoints[d.endpoint]
	op := history.Op{Client: c.name}
	op.Kind, op.Key = c.choose(d)
	if !to.supports(op.Kind) || slices.Contains(c.Omit, op.Kind) {
		op.Kind = history.Get
	}
	known := c.known[op.Key]
	switch op.Kind {
	case history.Get, history.GetStale, history.Retire, history.RetireWithFloor:
		return op, to
	case history.Evict, history.EvictNow:
		op.Epoch = max(1, known.epoch) // 0, for a key not seen yet, would be invalid
		return op, to
	case history.Acquire:
		if previous := known.lastAcquire; d.retryRoll < chanceToRetry(previous) {
			op.Owner = previous.Owner
			op.TTL = previous.TTL
			op.RequestID = previous.RequestID
			return op, to
		}
		op.RequestID = d.requestID
	default: // renew, release and forget
		op.Epoch = max(1, known.epoch)
	}

	op.Owner = c.name
	if op.Kind == history.Acquire || op.Kind == history.Renew {
		op.TTL = d.ttl
	}
	c.falsify(&op, d)
	return op, to
}

// choose returns the kind and the key of the next operation.
func (c *caller) choose(d drawn) (history.Kind, string) {
	switch {
	case c.held != "" && d.holderRoll < chanceToRenew:
		return history.Renew, c.held
	case c.held != "" && d.holderRoll < chanceToRenew+chanceToRelease:
		return history.Release, c.held
	default:
		return d.kind, c.keyName(d.key)
	}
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
	const chanceOfEach = 0.06
	switch {
	case d.falsifyRoll < chanceOfEach:
		op.Owner = clientName(d.owner)
	case d.falsifyRoll < 2*chanceOfEach && op.Epoch > 1:
		op.Epoch--
	case d.falsifyRoll < 3*chanceOfEach && op.Epoch > 0:
		op.Epoch++
	}
}

// keyName returns the current name of key n. If c.Rotate is set, clients move on to a fresh key at that interval: k1/0,
// then k1/1, and so on.
func (c *caller) keyName(n int) string {
	if c.Rotate <= 0 {
		return fmt.Sprintf("%sk%d", c.Prefix, n+1)
	}
	return fmt.Sprintf("%sk%d/%d", c.Prefix, n+1, c.now()/c.Rotate)
}

// Each kind of load combines the run's seed with its own constant, so that their random sequences differ. The
// values are arbitrary, but changing one changes what every seed does.
const (
	adminStream    = 0x61646d696e000000
	churnStream    = 0x636875726e
	clientStream   = 0x636c69656e740000
	electStream    = 0x656c656374
	holdStream     = 0x686f6c6465720000
	holdManyStream = 0x6d616e79
	queueStream    = 0x717565756500
	watchStream    = 0x7761746368000000
)

// around returns a random duration between 0 and twice the mean.
func around(random *rand.Rand, mean time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(2 * mean)))
}

func oneOf[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }
