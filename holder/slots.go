package holder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// MaxSlots is the limit of [WithSlots]. It is low because a waiting call joins the queue of every slot.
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
// A waiting call can be granted several slots at once. It keeps the first, and releases the surplus slots before it
// returns, regardless of [WithAtLeast].
//
// If the cluster is unreachable, those releases delay the call by up to 9 s, even after ctx has ended, and then
// continue in the background. If the kept slot is fenced during the delay, the call releases it too, and waits
// again.
func WithSlots(n int) AcquireOption { return func(o *acquireOptions) { o.slots = &n } }

// Slot returns the number of the slot, from 0. It is 0 for a lease acquired without [WithSlots].
func (l *Lease) Slot() int { return l.slot }

func slotKey(key string, slot int) string { return key + "/" + strconv.Itoa(slot) }

// candidates returns the keys that a call may end up with: KEY/0 to KEY/n-1 with slots, or else key itself.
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

// slotRace is one call with [WithSlots]. It has an [acquisition] for each slot, and keeps the first grant.
type slotRace struct {
	holder *Holder
	slots  []*acquisition

	mu  sync.Mutex
	won bool // a grant has been accepted
}

// acquireSlot acquires one slot of key. A wait starts over if its slot is fenced before it can be returned.
func (h *Holder) acquireSlot(ctx context.Context, key string, mode acquireMode, o acquireOptions) (*Lease, error) {
	if o.notify != nil {
		o.notify = oneAtATime(o.notify)
	}

	for {
		l, err := h.raceForSlot(ctx, key, mode, o)
		if err != nil {
			return l, err
		}
		if mode != waitIfHeld || l.Held() {
			return l, nil
		}
		// Releasing the other slots took so long that l is fenced, and may have another owner by now.
		releaseErr := h.releaseFencedSlot(ctx, l)
		if ctx.Err() != nil {
			return nil, retry.GiveUp(ctx, fmt.Errorf("acquire %q: %w", key, outcomeAfterRelease(releaseErr)), nil)
		}
	}
}

// outcomeAfterRelease returns the error of a call that was granted a slot, but has tried to release it again.
func outcomeAfterRelease(releaseErr error) error {
	if releaseErr != nil {
		return lease.ErrOutcomeUnknown // the slot may still be taken
	}
	return lease.ErrUnavailable
}

func (h *Holder) releaseFencedSlot(ctx context.Context, l *Lease) error {
	ctx, cancel := withGrace(ctx, releaseGrace)
	defer cancel()
	err := l.releaseOrRetry(ctx) // OnChange may have started work under it
	if err != nil {
		h.log.Warn("cannot release a slot that was fenced before use; "+
			"the key stays taken until a retry succeeds or it expires",
			"key", l.Key(), "epoch", l.Epoch(), "error", err)
	}
	return err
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
		q := h.newAcquisition(slotKey(key, slot), o)
		q.accept = func(l *Lease, g grant) error { return r.accept(l, slot, g) }
		r.slots = append(r.slots, q)
	}

	l, err := r.tryEach(ctx)
	if waitingCanOvercome(err) && mode == waitIfHeld && ctx.Err() == nil {
		return r.awaitAny(ctx)
	}
	return l, err
}

func waitingCanOvercome(err error) bool {
	switch lease.CodeOf(err) {
	case lease.CodeHeld, lease.CodeLost, lease.CodeRestoring, lease.CodeRolledBack:
		return true
	default:
		return false
	}
}

// accept makes the holder hold and renew l. It fails if another slot has already won, if l is past its deadline, or if
// the holder is shutting down. The acquisition then releases l.
func (r *slotRace) accept(l *Lease, slot int, g grant) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.won {
		return errSurplus
	}
	l.slot = slot
	err := r.holder.addHeld(l, g)
	if err == nil {
		r.won = true
	}
	return err
}

// tryEach requests one slot at a time, until one is granted or fails for another reason than being held. Requesting
// all at once would briefly take every free slot, and a concurrent caller would find none.
func (r *slotRace) tryEach(ctx context.Context) (l *Lease, err error) {
	for _, q := range r.slots {
		l, err = q.try(ctx)
		if lease.CodeOf(err) != lease.CodeHeld {
			return l, q.awaitDefiniteError(ctx, err)
		}
	}
	return nil, err
}

// awaitAny waits for all slots concurrently, and cancels the other waits when one ends.
func (r *slotRace) awaitAny(ctx context.Context) (*Lease, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	leases := make([]*Lease, len(r.slots)) // accept lets at most one through
	errs := make([]error, len(r.slots))
	ended := make(chan int, len(r.slots))
	var wg sync.WaitGroup
	for slot, q := range r.slots {
		wg.Go(func() {
			l, err := q.await(ctx)
			leases[slot] = l
			ended <- slot
			errs[slot] = q.awaitDefiniteError(ctx, err) // an interrupted wait may have been granted
		})
	}
	firstToEnd := <-ended
	cancel()
	wg.Wait()

	if winner := cmp.Or(leases...); winner != nil { // the only one that is not nil
		return winner, nil
	}
	return nil, mostInformative(errs[firstToEnd], errs)
}

// mostInformative chooses one of errs, the errors of all slots. first is that of the wait that ended first, and so
// has canceled the others. The order of preference is:
//
//  1. An unknown outcome.
//  2. Any other error but "held", starting with first.
//  3. "Held".
func mostInformative(first error, errs []error) error {
	for _, err := range slices.Backward(errs) {
		if lease.CodeOf(err) == lease.CodeOutcomeUnknown { // the caller must learn that a slot may be taken
			return err
		}
	}
	if lease.CodeOf(first) != lease.CodeHeld {
		return first
	}
	for _, err := range errs {
		if lease.CodeOf(err) != lease.CodeHeld { // "held" says the least
			return err
		}
	}
	return errs[len(errs)-1]
}
