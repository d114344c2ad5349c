package lease

import (
	"errors"
	"fmt"
	"time"
)

// Wait queue limits.
const (
	// MaxWait is the maximum [AcquireRequest.Wait].
	MaxWait = 10 * time.Minute
	// MaxPoll is the maximum length of a [Poll]. In addition, at least PollsPerTTL polls must fit
	// into the requested TTL, because the holder counts the lease from when it sent the successful
	// poll.
	MaxPoll     = 10 * time.Second
	PollsPerTTL = 4

	// MaxWaitersPerKey and MaxWaiters limit the waiters for one key and for all keys. Further
	// waiters are rejected with an [*ExhaustedError]. One client may use at most half of the share
	// of MaxWaiters that other clients leave free.
	MaxWaitersPerKey = 10_000
	MaxWaiters       = 100_000
)

// MaxPollFor returns the maximum length of a poll for ttl: a quarter of ttl, at most [MaxPoll],
// rounded down to milliseconds.
func MaxPollFor(ttl time.Duration) time.Duration {
	return min(ttl/PollsPerTTL, MaxPoll).Truncate(time.Millisecond)
}

// Poll is one long-poll request of a waiting acquire. A waiter sends overlapping polls with the
// same request ID, which holds its queue position. It is for implementations of [Store];
// applications set [AcquireRequest.Wait].
type Poll struct {
	Mutation Mutation
	// Wait is how long this poll stays queued. It is positive and at most [MaxPollFor].
	Wait time.Duration
	// Waited is the time spent waiting before this poll, including under previous leaders, up to
	// [MaxWait]. It determines the queue position if the request ID is not queued.
	Waited time.Duration
	// WaiterQuota limits the waiters of the caller's identity; 0 for no limit. The leader sets it
	// from its policy, and clients cannot send it.
	WaiterQuota int
}

// Validate returns an [*InvalidError] for the first invalid field, or nil.
func (p Poll) Validate() error {
	m := p.Mutation
	if err := m.Validate(); err != nil {
		return err
	}
	longest := MaxPollFor(m.TTL)
	switch {
	case m.RequestID == "":
		return &InvalidError{
			Field:   "request_id",
			Problem: "is empty in an acquire that waits",
			Limit:   fmt.Sprintf("1 to %d bytes", MaxRequestIDBytes),
		}
	case p.Wait == 0 && p.Waited != 0:
		return &InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("is %v without a wait", p.Waited),
			Limit:   "0 for an acquire that does not wait",
		}
	case p.Wait <= 0 || p.Wait > longest:
		return &InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("%v is out of range", p.Wait),
			Limit:   fmt.Sprintf("up to a quarter of the ttl and %v, here %v", MaxPoll, longest),
		}
	case p.Waited < 0 || p.Waited > MaxWait:
		return &InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("%v is out of range", p.Waited),
			Limit:   fmt.Sprintf("0 to %v", MaxWait),
		}
	}
	return nil
}

// Validate returns an [*InvalidError] for the first invalid field, or nil.
func (r AcquireRequest) Validate() error {
	if err := r.Mutation().Validate(); err != nil {
		return err
	}
	if r.Wait < 0 || r.Wait > MaxWait {
		return &InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("%v is out of range", r.Wait),
			Limit:   fmt.Sprintf("0 to %v", MaxWait),
		}
	}

	waitedWithoutWait := r.Waited > 0 && r.Wait == 0
	if r.Waited < 0 || r.Waited > MaxWait || waitedWithoutWait {
		return &InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("%v is out of range", r.Waited),
			Limit:   fmt.Sprintf("0 to %v, and 0 without a wait", MaxWait),
		}
	}
	return nil
}

// WaitObserver returns an [AcquireRequest.OnAttempt] callback for a single waiting acquire. It
// calls notify once the current owner is known, and whenever the owner, epoch or queue position
// changes.
func WaitObserver(notify func(HeldError)) func(error) {
	var last HeldError
	return func(err error) {
		held, ok := errors.AsType[*HeldError](err)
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

// WaitersRequest requests a page of a key's wait queue.
type WaitersRequest struct {
	Key string
	// Skip is the number of waiters to skip, from 0 to [MaxWaitersPerKey].
	Skip int
	// PageSize is at most [MaxPageSize]. Zero means [DefaultPageSize].
	PageSize int
}

// WaitersPage is a snapshot of part of a wait queue, in grant order. The queue lives in the
// leader's memory, so after a leader change it is empty until the waiters poll again.
type WaitersPage struct {
	Waiters []Waiter
	// Total is the length of the whole queue.
	Total int
}

// Waiter is a queued acquire. Its request ID is omitted, because anyone who knows it can claim the
// grant.
type Waiter struct {
	// Position is 1 for the head of the queue.
	Position int
	Owner    string
	// Waited is the time spent waiting, including the time that the waiter reports for previous
	// leaders.
	Waited time.Duration
	// Absent reports that the waiter has no open poll, because it is between polls or has gone.
	// Grants skip absent waiters.
	Absent bool
}

// Validate returns an [*InvalidError] for the first invalid field, or nil.
func (r WaitersRequest) Validate() error {
	if err := ValidateKey(r.Key); err != nil {
		return err
	}
	if r.Skip < 0 || r.Skip > MaxWaitersPerKey {
		return &InvalidError{
			Field:   "skip",
			Problem: fmt.Sprintf("%d is out of range", r.Skip),
			Limit:   fmt.Sprintf("0 to %d", MaxWaitersPerKey),
		}
	}
	_, err := PageSize(r.PageSize)
	return err
}
