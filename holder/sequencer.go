package holder

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// sequencer makes the owner's calls on a lease sequential, in the order in which they were made.
// Automatic renewals bypass it. The caller of its methods holds the holder's mutex.
type sequencer struct {
	busy    bool
	waiting []chan struct{} // each is closed when its request may be sent
}

// enqueueLocked returns a channel that is closed when the caller's request may be sent.
func (t *sequencer) enqueueLocked() chan struct{} {
	turn := make(chan struct{})
	if !t.busy {
		t.busy = true
		close(turn)
	} else {
		t.waiting = append(t.waiting, turn)
	}
	return turn
}

// finishLocked ends the request in progress and starts the next.
func (t *sequencer) finishLocked() {
	if len(t.waiting) == 0 {
		t.busy = false
		t.waiting = nil
		return
	}
	close(t.waiting[0])
	t.waiting = t.waiting[1:]
}

// cancelLocked removes a waiting request. It returns false if the request has been started
// meanwhile: the caller must finish it.
func (t *sequencer) cancelLocked(turn chan struct{}) bool {
	i := slices.Index(t.waiting, turn)
	if i < 0 {
		return false
	}
	t.waiting = slices.Delete(t.waiting, i, i+1)
	return true
}

// awaitTurn waits until the request op may be sent. If ctx ends first, it returns an error, and
// nothing was sent.
func (l *Lease) awaitTurn(ctx context.Context, op lease.Op, turn chan struct{}) error {
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
	}
	l.holder.mu.Lock()
	defer l.holder.mu.Unlock()
	if !l.requests.cancelLocked(turn) {
		l.requests.finishLocked()
	}
	return fmt.Errorf("%v %q: %w: %w", op, l.Key(), lease.ErrUnavailable, context.Cause(ctx))
}

// endTurn ends the request that awaitTurn has admitted.
func (l *Lease) endTurn() {
	l.holder.mu.Lock()
	defer l.holder.mu.Unlock()
	l.requests.finishLocked()
}
