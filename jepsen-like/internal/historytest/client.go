package historytest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	requestTimeout = time.Second
	// margin is how long before its lease expires a client stops relying on it.
	margin = 200 * time.Millisecond
)

// client sends one operation at a time, and acts as a holder of its grants.
//
// It runs in simulated time, in a cycle: next() chooses an operation, send() delays or loses it, applyToStore()
// executes it, and receive() records the response. A "local view" is an interval in which the client believes that it
// holds the key.
type client struct {
	generator *generator // has the simulated time, the random source, the store and the run
	name      string
	key       string

	epoch        uint64 // 0 if it has no lease that it knows of
	requestID    string // of the current acquire; kept after a timeout, so that the next one is a retry
	acquires     int    // numbers the request IDs
	firstView    int    // where the views of the current grant begin in the run's LocalViews
	highestEpoch uint64 // in any response so far
}

// next chooses and sends the next operation.
func (c *client) next() {
	g := c.generator
	if g.now > g.setup.Length {
		return
	}
	switch {
	case g.setup.Operators && g.percentChance(15):
		c.sendAdminOp()
	case g.setup.Guessing:
		c.sendRandomOp()
	case g.percentChance(20):
		c.send(history.Op{Kind: history.Get})
	case g.percentChance(8):
		c.send(history.Op{Kind: history.GetStale})
	case c.epoch == 0:
		if c.requestID == "" {
			c.newRequestID()
		}
		c.send(history.Op{Kind: history.Acquire, Owner: c.name, TTL: c.randomTTL(), RequestID: c.requestID})
	case g.percentChance(12):
		c.endLocalViews(g.now)
		c.send(history.Op{Kind: history.Release, Owner: c.name, Epoch: c.epoch})
	case g.percentChance(10):
		c.send(history.Op{Kind: history.Forget, Owner: c.name, Epoch: c.epoch})
	case g.percentChance(8): // away for longer than the lease lasts
		g.after(3*time.Second+g.upTo(time.Second), c.next)
	default:
		c.send(history.Op{Kind: history.Renew, Owner: c.name, Epoch: c.epoch, TTL: c.randomTTL()})
	}
}

func (c *client) newRequestID() {
	c.acquires++
	c.requestID = fmt.Sprintf("%s/%d", c.name, c.acquires)
}

// sendRandomOp sends a random operation, regardless of previous responses.
func (c *client) sendRandomOp() {
	g := c.generator
	switch {
	case g.percentChance(15):
		c.send(history.Op{Kind: history.Get})
	case g.percentChance(50):
		if c.requestID == "" || g.percentChance(30) {
			c.newRequestID()
		}
		c.send(history.Op{Kind: history.Acquire, Owner: c.name, TTL: c.randomTTL(), RequestID: c.requestID})
	case g.percentChance(33):
		c.send(history.Op{Kind: history.Release, Owner: c.name, Epoch: c.estimateEpoch()})
	case g.percentChance(50):
		c.send(history.Op{Kind: history.Forget, Owner: c.name, Epoch: c.estimateEpoch()})
	default:
		c.send(history.Op{Kind: history.Renew, Owner: c.name, Epoch: c.estimateEpoch(), TTL: c.randomTTL()})
	}
}

// estimateEpoch returns the client's estimate of the key's epoch. With [Setup.Guessing], it adds up to 2 to the highest
// that it has seen, to hit grants whose responses were lost.
func (c *client) estimateEpoch() uint64 {
	if c.generator.setup.Guessing {
		return max(1, c.highestEpoch+c.generator.random.Uint64N(3))
	}
	return max(1, c.highestEpoch)
}

// sendAdminOp sends a random admin operation.
func (c *client) sendAdminOp() {
	kinds := []history.Kind{history.Evict, history.EvictNow, history.Retire, history.RetireWithFloor}
	op := history.Op{Kind: kinds[c.generator.random.IntN(len(kinds))]}
	if op.Kind.Op() == lease.OpEvict {
		op.Epoch = c.estimateEpoch()
	}
	c.send(op)
}

// randomTTL varies, so that a renewal can request less than the remaining time.
func (c *client) randomTTL() time.Duration {
	return time.Second + time.Duration(c.generator.random.IntN(1500))*time.Millisecond
}

// send passes op through the lossy network.
func (c *client) send(op history.Op) {
	g := c.generator
	g.nextID++
	op.ID = g.nextID
	op.Client = c.name
	op.Key = c.key
	op.Attempts = g.setup.Attempts
	op.Call = g.now
	requestDelay := g.upTo(40 * time.Millisecond)
	responseDelay := g.upTo(40 * time.Millisecond)
	if !g.percentChance(g.setup.Loss) {
		g.after(requestDelay, func() {
			c.applyToStore(&op)
			g.after(responseDelay, func() { c.receive(op) })
		})
		return
	}

	// The client gets no response. The store may still apply a copy of the operation.
	switch g.random.IntN(4) {
	case 0: // request lost
	case 1: // late
		late := op
		g.after(g.upTo(4*time.Second), func() { c.applyToStore(&late) })
	default: // response lost
		lost := op
		g.after(requestDelay, func() { c.applyToStore(&lost) })
	}

	g.after(requestTimeout, func() {
		op.Outcome = history.Unknown
		op.Error = "request timed out"
		if op.Kind == history.Get || op.Kind == history.GetStale {
			op.Outcome = history.Unavailable // a read has no effect to be unsure of
		}
		c.receive(op)
	})
}

// applyToStore applies op to the store, and sets its outcome.
func (c *client) applyToStore(op *history.Op) {
	ctx := context.Background()
	var result lease.Result
	var err error
	store := c.generator.store
	switch op.Kind {
	case history.Acquire:
		result, err = store.Acquire(ctx, lease.AcquireRequest{
			Key:       op.Key,
			Owner:     op.Owner,
			TTL:       op.TTL,
			RequestID: op.RequestID,
		})
	case history.Renew:
		result, err = store.Renew(ctx, lease.RenewRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch, TTL: op.TTL})
	case history.Release:
		result, err = store.Release(ctx, lease.ReleaseRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch})
	case history.Forget:
		result, err = store.Forget(ctx, lease.ForgetRequest{Key: op.Key, Owner: op.Owner, Epoch: op.Epoch})
	case history.Evict, history.EvictNow, history.Retire, history.RetireWithFloor:
		result, err = c.generator.adminStore.do(protocol.Mutation{
			Op:    op.Kind.Op(),
			Key:   op.Key,
			Epoch: op.Epoch,
			Mode:  modes[op.Kind],
			By:    op.Client,
		})
	case history.Get:
		result, err = store.Get(ctx, lease.GetRequest{Key: op.Key})
	default:
		result, err = store.Get(ctx, lease.GetRequest{Key: op.Key, Consistency: lease.Stale})
	}
	setOutcome(op, result, err)
}

var modes = map[history.Kind]lease.Mode{
	history.Evict:           lease.EvictAtEnd,
	history.EvictNow:        lease.EvictNow,
	history.Retire:          lease.RetireFree,
	history.RetireWithFloor: lease.RetireWithFloor,
}

// setOutcome stores a result or an error in op. It rounds to milliseconds as the real API does: the remaining
// time is rounded down for a mutation's result, and up for reads and rejections.
func setOutcome(op *history.Op, result lease.Result, err error) {
	var held *lease.HeldError
	var lost *lease.LostError
	switch {
	case err == nil:
		op.Outcome = history.OK
		op.Record = result.Record
		op.Changed = result.Changed
		op.Now = truncateToMillis(result.Now)
		op.Remaining = result.Remaining.Truncate(time.Millisecond)
		if op.Kind == history.Get || op.Kind == history.GetStale {
			op.Remaining = roundUp(result.Remaining)
		}
	case errors.As(err, &held):
		op.Outcome = history.Held
		op.Record = held.Record
		op.Remaining = roundUp(held.Remaining)
	case errors.As(err, &lost):
		op.Outcome = history.Lost
		op.Record = lost.Record
		op.Remaining = roundUp(lost.Remaining)
	case lease.CodeOf(err) == lease.CodeKeyInUse:
		op.Outcome = history.InUse
		op.Error = err.Error()
	default:
		op.Outcome = history.Unknown
		op.Error = err.Error()
	}
	op.Record.LeaseUntil = truncateToMillis(op.Record.LeaseUntil)
}

func roundUp(d time.Duration) time.Duration {
	return (d + time.Millisecond - 1).Truncate(time.Millisecond)
}

// receive handles a response or timeout, and schedules the next operation.
func (c *client) receive(op history.Op) {
	g := c.generator
	op.Return = g.now
	g.run.Ops = append(g.run.Ops, op)
	c.highestEpoch = max(c.highestEpoch, op.Record.Epoch)
	switch {
	case op.Kind.IsAdmin(), g.setup.Guessing: // the client does not act as a holder
	case op.Kind == history.Acquire && op.Outcome == history.OK:
		c.requestID = ""
		c.epoch = op.Record.Epoch
		c.firstView = len(g.run.LocalViews)
		c.recordLocalView(op)
	case op.Kind == history.Acquire && op.Outcome != history.Unknown: // rejected, so do not retry it
		c.requestID = ""
	case op.Kind == history.Renew && op.Outcome == history.OK:
		c.recordLocalView(op)
	case op.Kind == history.Release, op.Outcome == history.Lost:
		c.endLocalViews(g.now)
		c.epoch = 0
	}
	g.after(g.upTo(300*time.Millisecond), c.next)
}

// recordLocalView records that the client relies on its lease from now until its deadline. The client also writes to
// the simulated database, which checks epochs, twice: now, and up to 5 s later, when its epoch may be outdated.
func (c *client) recordLocalView(op history.Op) {
	g := c.generator
	deadline := op.Call + op.Remaining - margin
	if deadline <= g.now {
		return
	}
	g.run.LocalViews = append(g.run.LocalViews, history.LocalView{
		Holder: c.name,
		Key:    c.key,
		Epoch:  c.epoch,
		From:   g.now,
		Until:  deadline,
	})
	g.write(c.name, c.key, c.epoch)
	epoch := c.epoch
	g.after(g.upTo(5*time.Second), func() { g.write(c.name, c.key, epoch) })
}

// endLocalViews ends the client's local views at the given time.
func (c *client) endLocalViews(at time.Duration) {
	for i := c.firstView; i < len(c.generator.run.LocalViews); i++ {
		view := &c.generator.run.LocalViews[i]
		if view.Holder == c.name && view.Key == c.key && view.Epoch == c.epoch {
			view.Until = max(view.From, min(view.Until, at))
		}
	}
}
