package protocol

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// An acquire can wait for a key that is held. The leader keeps a queue of such waiters for each key. A client does
// not wait in one long request, but in a series of short ones, called polls.

// Wait queue limits.
const (
	// MaxPoll is the maximum length of a [Poll].
	MaxPoll = 10 * time.Second
	// PollsPerTTL is how many polls must fit into the requested TTL. A holder counts its lease from when it sent
	// the successful poll, so the time that this poll spent waiting is lost. With a TTL of 10 s, a poll lasts at
	// most 2.5 s, which leaves about 7.5 s.
	PollsPerTTL = 4

	// MaxWaitersPerKey and MaxWaiters limit the waiters for one key and for all keys. Further waiters are rejected
	// with an [*lease.ExhaustedError]. One client may use at most half of what the others leave free: if they have
	// 20,000 waiters, it can have 40,000.
	MaxWaitersPerKey = 10_000
	MaxWaiters       = 100_000
)

// MaxPollFor returns the maximum length of a poll for ttl: a quarter of ttl, at most [MaxPoll],
// rounded down to milliseconds.
func MaxPollFor(ttl time.Duration) time.Duration {
	return min(ttl/PollsPerTTL, MaxPoll).Truncate(time.Millisecond)
}

// Poll is one request of a waiting acquire. All polls of a waiter have the same request ID, which holds its queue
// position. The key can be granted only to a waiter with an open poll, so a waiter sends the next poll before the
// previous one ends.
type Poll struct {
	Mutation Mutation
	// Wait is how long this poll stays queued. It is positive and at most [MaxPollFor].
	Wait time.Duration
	// Waited is the time spent waiting before this poll, including under previous leaders, up to
	// [lease.MaxWait]. It determines the queue position if the request ID is not queued.
	Waited time.Duration
	// WaiterQuota limits the waiters of the caller's identity; 0 for no limit. The leader sets it
	// from its policy, and clients cannot send it.
	WaiterQuota int
}

// Validate returns an [*lease.InvalidError] for the first invalid field, or nil.
func (p Poll) Validate() error {
	m := p.Mutation
	if err := m.Validate(); err != nil {
		return err
	}
	longest := MaxPollFor(m.TTL)
	switch {
	case m.RequestID == "":
		return &lease.InvalidError{
			Field:   "request_id",
			Problem: "is empty in an acquire that waits",
			Limit:   fmt.Sprintf("1 to %d bytes", lease.MaxRequestIDBytes),
		}
	case p.Wait == 0 && p.Waited != 0:
		return &lease.InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("is %v without a wait", p.Waited),
			Limit:   "0 for an acquire that does not wait",
		}
	case p.Wait <= 0 || p.Wait > longest:
		return &lease.InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("%v is out of range", p.Wait),
			Limit:   fmt.Sprintf("up to a quarter of the ttl and %v, here %v", MaxPoll, longest),
		}
	case p.Waited < 0 || p.Waited > lease.MaxWait:
		return &lease.InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("%v is out of range", p.Waited),
			Limit:   fmt.Sprintf("0 to %v", lease.MaxWait),
		}
	}
	return nil
}

// WaitObserver returns an [lease.AcquireRequest.OnAttempt] callback for a single waiting acquire. It
// calls notify once the current owner is known, and whenever the owner, epoch or queue position
// changes.
func WaitObserver(notify func(lease.HeldError)) func(error) {
	var last lease.HeldError
	return func(err error) {
		held, ok := errors.AsType[*lease.HeldError](err)
		if !ok {
			return
		}
		sameLease := held.Record.Epoch == last.Record.Epoch && held.Record.Owner == last.Record.Owner
		if !sameLease || held.QueuePosition != last.QueuePosition {
			last = *held
			notify(*held)
		}
	}
}
