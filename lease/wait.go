package lease

import (
	"errors"
	"fmt"
	"time"
)

// Limits of waiting for a key.
const (
	// MaxWait is how long one attempt to acquire may wait.
	MaxWait = 10 * time.Minute
	// MaxPoll is the maximum length of a [Poll]. In addition, at least PollsPerTTL polls must fit
	// into the requested TTL, because the holder counts the lease from when it sent the successful
	// poll.
	MaxPoll     = 10 * time.Second
	PollsPerTTL = 4

	// MaxWaitersPerKey and MaxWaiters are how many attempts may be in line for one key,
	// and for all keys together. More are refused with an [*ExhaustedError]. One client gets at
	// most half of what the others leave of MaxWaiters.
	MaxWaitersPerKey = 10_000
	MaxWaiters       = 100_000
)

// MaxPollFor returns how long a poll of an attempt with that ttl may stay in line, in
// whole milliseconds: a quarter of the ttl, and at most [MaxPoll].
func MaxPollFor(ttl time.Duration) time.Duration {
	return min(ttl/PollsPerTTL, MaxPoll).Truncate(time.Millisecond)
}

// Poll is one beat of a waiting acquire, in the form in which it travels. Who waits
// sends one after the other, all with one request id, each before the one before it
// ends: the place in line belongs to the request id.
type Poll struct {
	Mutation Mutation
	// Wait is how long this poll stays in line. It is positive, and at most
	// [MaxPollFor].
	Wait time.Duration
	// Waited is how long the attempt has waited before this poll, under earlier polls or
	// other leaders: 0 to [MaxWait]. It decides the place in a line that does not know
	// the request id.
	Waited time.Duration
	// WaiterQuota limits the waiters of the caller's identity; 0 for no limit. The leader sets it
	// from its policy, and clients cannot send it.
	WaiterQuota int
}

// Validate checks p against the limits and returns an [*InvalidError] that names the
// first field which is outside, or nil.
func (p Poll) Validate() error {
	m := p.Mutation
	if err := m.Validate(); err != nil {
		return err
	}
	longest := MaxPollFor(m.TTL)
	switch {
	case m.RequestID == "":
		return &InvalidError{Field: "request_id", Problem: "is empty in an acquire that waits", Limit: fmt.Sprintf("1 to %d bytes", MaxRequestIDBytes)}
	case p.Wait == 0 && p.Waited != 0:
		return &InvalidError{Field: "waited", Problem: fmt.Sprintf("is %v without a wait", p.Waited), Limit: "0 for an acquire that does not wait"}
	case p.Wait <= 0 || p.Wait > longest:
		return &InvalidError{Field: "wait", Problem: fmt.Sprintf("%v is out of range", p.Wait), Limit: fmt.Sprintf("up to a quarter of the ttl and %v, here %v", MaxPoll, longest)}
	case p.Waited < 0 || p.Waited > MaxWait:
		return &InvalidError{Field: "waited", Problem: fmt.Sprintf("%v is out of range", p.Waited), Limit: fmt.Sprintf("0 to %v", MaxWait)}
	}
	return nil
}

// Validate checks r against the limits and returns an [*InvalidError] that names the
// first field which is outside, or nil.
func (r AcquireRequest) Validate() error {
	if err := r.Mutation().Validate(); err != nil {
		return err
	}
	if r.Wait < 0 || r.Wait > MaxWait {
		return &InvalidError{Field: "wait", Problem: fmt.Sprintf("%v is out of range", r.Wait), Limit: fmt.Sprintf("0 to %v", MaxWait)}
	}
	if r.Waited < 0 || r.Waited > MaxWait || r.Waited > 0 && r.Wait == 0 {
		return &InvalidError{Field: "waited", Problem: fmt.Sprintf("%v is out of range", r.Waited), Limit: fmt.Sprintf("0 to %v, and 0 without a wait", MaxWait)}
	}
	return nil
}

// WaitObserver returns an OnAttempt, for an [AcquireRequest] that waits, which calls notify when it
// is known who is in the way, and again whenever the owner, the epoch or the place in line
// has changed. It is for one acquire.
func WaitObserver(notify func(HeldError)) func(error) {
	var last HeldError
	return func(err error) {
		held, ok := errors.AsType[*HeldError](err)
		if ok && (held.QueuePosition != last.QueuePosition || held.Record.Epoch != last.Record.Epoch || held.Record.Owner != last.Record.Owner) {
			last = *held
			notify(*held)
		}
	}
}

// WaitersRequest asks who waits for a key.
type WaitersRequest struct {
	Key string
	// Skip is how many from the front of the queue are left out, for the next page of a
	// long one: 0 to [MaxWaitersPerKey].
	Skip int
	// PageSize is at most [MaxPageSize]; 0 stands for [DefaultPageSize].
	PageSize int
}

// WaitersPage is who waits for a key, in the order in which they are granted it, at one
// instant. The queue is in the memory of the leader: after a change of leaders it is empty
// until those who wait have sent their next polls.
type WaitersPage struct {
	Waiters []Waiter
	// Total is how many wait, on this page or not.
	Total int
}

// Waiter is an attempt to acquire a key that waits. Its request id is not told: whoever
// knows it can take the grant.
type Waiter struct {
	// Position is 1 for the next to be granted the key. Whoever is absent is passed over.
	Position int
	Owner    string
	// Waited is for how long, with what it says that it had waited at earlier leaders.
	Waited time.Duration
	// Absent says that it has no poll with the leader now: it is between two, or gone.
	Absent bool
}

// Validate returns an [*InvalidError] of what is outside a limit, or nil.
func (r WaitersRequest) Validate() error {
	if err := ValidateKey(r.Key); err != nil {
		return err
	}
	if r.Skip < 0 || r.Skip > MaxWaitersPerKey {
		return &InvalidError{Field: "skip", Problem: fmt.Sprintf("%d is out of range", r.Skip), Limit: fmt.Sprintf("0 to %d", MaxWaitersPerKey)}
	}
	_, err := PageSize(r.PageSize)
	return err
}
