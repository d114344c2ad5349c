package holder

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// MaxSlots is the limit of [WithSlots]. A waiting call is a waiter for every slot.
const MaxSlots = 64

// WithSlots makes the key a semaphore: the call acquires one of the n keys KEY/0 to KEY/n-1, each
// with its own epoch. [Lease.Key] and [Lease.Slot] say which. n is 1 to [MaxSlots]; otherwise the
// call returns a [*lease.InvalidError]. If callers disagree on n, the largest is the limit.
//
// The call tries the slots in order. If each is held, [Holder.Acquire] returns the
// [*lease.HeldError] of one of them, and [Holder.Await] and [Holder.Run] wait for whichever becomes
// free first. With [WithReacquire], the work may continue in another slot. [WithWaitObserver]
// reports on every slot.
//
// Before it returns, the call releases any other slot that it was, or may have been, granted, even
// with [WithAtLeast]. In an outage that takes up to 9 s, even if ctx has ended; then it continues
// in the background. If the chosen slot is fenced meanwhile, it is released too, and the wait
// restarts.
func WithSlots(n int) AcquireOption { return func(o *acquireOptions) { o.slots = &n } }

// Slot returns the number of the slot, from 0. It is 0 for a lease acquired without [WithSlots].
func (l *Lease) Slot() int { return l.slot }

func slotKey(key string, slot int) string { return key + "/" + strconv.Itoa(slot) }

// candidates returns the keys of which a call for key acquires one.
func (o acquireOptions) candidates(key string) (keys []string) {
	if o.slots == nil {
		return []string{key}
	}
	for slot := range *o.slots {
		keys = append(keys, slotKey(key, slot))
	}
	return keys
}

// errSurplus means that a slot was granted after another one.
var errSurplus = errors.New("another slot was granted first")

// slotRace is one call with [WithSlots]. It has an acquisition for each slot, and the first grant wins.
type slotRace struct {
	holder *Holder
	slots  []*acquisition

	mu  sync.Mutex
	won *Lease
}

// acquireSlot acquires one slot of key. A wait starts over if its slot is fenced before it can be returned.
func (h *Holder) acquireSlot(ctx context.Context, key string, mode acquireMode, o acquireOptions) (*Lease, error) {
	if o.notify != nil {
		o.notify = oneAtATime(o.notify)
	}

	for {
		l, err := h.raceForSlot(ctx, key, mode, o)
		if err != nil || mode != waitIfHeld || l.Held() {
			return l, err
		}
		// Releasing the other slots outlasted this one, which may have another owner by now.
		outcome := lease.ErrUnavailable
		grace, cancel := withGrace(ctx, releaseGrace)
		if err := l.Release(grace); err != nil {
			h.log.Warn("cannot release a slot that was fenced before use; "+
				"the key stays taken until a retry succeeds or it expires",
				"key", l.Key(), "epoch", l.Epoch(), "error", err)
			outcome = lease.ErrOutcomeUnknown
		}
		cancel()
		if ctx.Err() != nil {
			return nil, retry.GiveUp(ctx, fmt.Errorf("acquire %q: %w", key, outcome), nil)
		}
	}
}

// oneAtATime serializes the calls of a wait observer, which the waits for all slots share.
func oneAtATime(notify func(lease.HeldError)) func(lease.HeldError) {
	turn := make(chan struct{}, 1)
	return func(held lease.HeldError) {
		turn <- struct{}{}
		defer func() { <-turn }()
		notify(held)
	}
}

// raceForSlot tries each slot, and then waits for all of them if mode allows.
func (h *Holder) raceForSlot(ctx context.Context, key string, mode acquireMode, o acquireOptions) (*Lease, error) {
	r := &slotRace{holder: h}
	for slot := range *o.slots {
		q := h.newAcquisition(slotKey(key, slot), failIfHeld, o)
		q.accept = func(l *Lease, g grant) error { return r.accept(l, slot, g) }
		r.slots = append(r.slots, q)
	}

	err := r.tryEach(ctx)
	switch lease.CodeOf(err) {
	case lease.CodeHeld, lease.CodeLost, lease.CodeRestoring, lease.CodeRolledBack:
		if mode == waitIfHeld && ctx.Err() == nil {
			err = r.awaitAny(ctx)
		}
	}

	if r.won == nil {
		return nil, err
	}
	return r.won, nil
}

// accept holds the first usable grant, and rejects the others.
func (r *slotRace) accept(l *Lease, slot int, g grant) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.won != nil {
		return errSurplus
	}
	l.slot = slot
	err := r.holder.addHeld(l, g)
	if err == nil {
		r.won = l
	}
	return err
}

// tryEach requests one slot at a time. Requesting all would briefly take every free slot, and a
// concurrent caller would find none.
func (r *slotRace) tryEach(ctx context.Context) (err error) {
	for _, q := range r.slots {
		_, err = q.run(ctx)
		if lease.CodeOf(err) != lease.CodeHeld {
			return q.awaitUndone(ctx, err)
		}
	}
	return err
}

// awaitAny waits in all queues until one wait ends. Its error matters only if no slot was won.
func (r *slotRace) awaitAny(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, len(r.slots))
	ended := make(chan int, len(r.slots))
	var wg sync.WaitGroup
	for slot, q := range r.slots {
		q.mode = waitIfHeld
		wg.Go(func() {
			_, err := q.run(ctx)
			ended <- slot
			errs[slot] = q.awaitUndone(ctx, err)
		})
	}
	first := <-ended
	cancel()
	wg.Wait()

	// An unknown outcome matters most to the caller, and a held slot least.
	worst := errs[first]
	for _, err := range errs {
		if lease.CodeOf(worst) == lease.CodeHeld || lease.CodeOf(err) == lease.CodeOutcomeUnknown {
			worst = err
		}
	}
	return worst
}
