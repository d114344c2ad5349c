package holder

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// sequencer makes the calls of Renew, Forget and Release on one lease take turns, in the order in which they
// were made. Each [Lease] has one, in its requests field. Automatic renewals bypass it.
//
// A call uses enqueueLocked, then awaitTurn, sends its request, and ends with endTurn. The Locked methods
// require the holder's mutex.
type sequencer struct {
	busy    bool
	waiting []chan struct{} // each is closed when its request may be sent
}

// enqueueLocked returns a channel that is closed when the caller's request may be sent.
func (s *sequencer) enqueueLocked() chan struct{} {
	turn := make(chan struct{})
	if !s.busy {
		s.busy = true
		close(turn)
	} else {
		s.waiting = append(s.waiting, turn)
	}
	return turn
}

// finishLocked ends the request in progress and starts the next.
func (s *sequencer) finishLocked() {
	if len(s.waiting) == 0 {
		s.busy = false
		s.waiting = nil
		return
	}
	close(s.waiting[0])
	s.waiting = s.waiting[1:]
}

// cancelLocked removes a waiting request. It returns false if the request has been started
// meanwhile: the caller must finish it.
func (s *sequencer) cancelLocked(turn chan struct{}) bool {
	i := slices.Index(s.waiting, turn)
	if i < 0 {
		return false
	}
	s.waiting = slices.Delete(s.waiting, i, i+1)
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
	wasWaiting := l.requests.cancelLocked(turn)
	if !wasWaiting { // its turn came just as ctx ended, so pass the turn on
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
