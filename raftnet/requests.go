package raftnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file has the methods with which the API server passes requests to a [Node]. Most of them check the
// request, and hand it to one of the node's components.

// Propose commits mutations, which the caller has validated, and returns their outcomes in order.
// They may be split across entries. An error means that none was applied: this node is not the
// leader ([lease.ErrUnavailable]), it is saturated or its queue is full ([*lease.ExhaustedError]),
// or a member does not support them ([*lease.NotSupportedError]).
//
// Renewals and session operations have priority. So do releases that are sent with a session's renewal.
// The callers' flows (see [flow.With]) are served round-robin.
//
// When ctx is done, mutations that are not yet in an entry are dropped. Other unfinished mutations
// get [lease.ErrOutcomeUnknown].
func (n *Node) Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	bodies := make([][]byte, len(mutations))
	for i, m := range mutations {
		if i == 0 || m.Op != mutations[i-1].Op { // one check covers a run of the same operation
			if err := n.supports(m.Op.String(), fsm.OperationVersion(m.Op)); err != nil {
				return nil, err
			}
		}
		if m.Op == lease.OpAcquire {
			if err := n.admission.admit(ctx, m.Key); err != nil {
				return nil, err
			}
		}
		bodies[i] = fsm.EncodeMutation(m)
	}

	c := newCall(ctx, bodies)
	for i := range mutations {
		c.items[i].mutation = &mutations[i]
	}

	if len(mutations) > 0 {
		n.classify(c, mutations)
	}
	return n.proposer.propose(ctx, c)
}

// classify recognizes the calls that keep leases alive, and gives them priority. It also sets two fields by
// which admission control measures their load: ttl, the TTL of what they renew, and sessionCost, the work for a
// session, counted in renewals. Any other call keeps the normal priority.
func (n *Node) classify(c *call, mutations []lease.Mutation) {
	c.arrived = flow.Arrival(c.ctx)
	last := mutations[len(mutations)-1]
	allOthersAre := func(op lease.Op) bool {
		return !slices.ContainsFunc(mutations[:len(mutations)-1], func(m lease.Mutation) bool { return m.Op != op })
	}
	switch {
	case last.Op == lease.OpRenew && allOthersAre(lease.OpRenew):
		c.priority = priorityRenewal
		c.ttl = last.TTL
	case last.Op == lease.OpOpenSession && len(mutations) == 1:
		c.priority = priorityRenewal
		c.sessionCost = openCost
		c.ttl = last.TTL
	case last.Op == lease.OpDetach && allOthersAre(lease.OpDetach):
		// Before the leader renews a session, it detaches the keys that the holder may no longer use.
		c.priority = priorityRenewal
		c.sessionCost = 1
	case last.Op == lease.OpRenewSession && allOthersAre(lease.OpRelease):
		// A holder can send releases along with the renewal of its session.
		s, known := n.cfg.FSM.Session(last.Session)
		c.priority = priorityRenewal
		c.sessionCost = 1
		c.ttl = s.TTL
		if known && len(mutations) == 1 && n.onSchedule(s) {
			c.lingerUntil = c.arrived.Add(min(s.TTL/sessionLingerShare, maxSessionLinger))
		}
	}
}

// A log entry costs far more than one renewal in it. So the renewal of a session waits for other items with
// which to share an entry, for up to 1/sessionLingerShare of its TTL. maxSessionLinger stays below the 500 ms
// after which clients send a second request.
const (
	sessionLingerShare = 25
	maxSessionLinger   = 400 * time.Millisecond
)

// onSchedule reports whether a renewal of s that arrives now can afford to wait for other items. With a TTL of
// 8 s, that is so from 1 s to 4 s after the previous renewal.
//
// A later renewal is too close to the holder's deadline. An earlier one may be a retry: the holder has missed
// the previous response, and so has less time left than the session shows.
func (n *Node) onSchedule(s lease.Session) bool {
	l := n.openedTerm()
	if l == nil {
		return false
	}
	// During an election, the cluster clock stops while the holder's clock runs on. So the time since the
	// previous renewal is known only if that came after l.base, the start of this term.
	renewedInThisTerm := s.Until.Sub(l.base) > s.TTL
	if !renewedInThisTerm {
		return false
	}
	sinceRenewal := s.TTL - s.Until.Sub(l.reading(n.cfg.Clock.Monotonic()))
	return sinceRenewal > s.TTL/8 && sinceRenewal < s.TTL/2
}

// ReleaseTo commits a release, and grants the key to the owner named by to in the same entry,
// ahead of the other waiters. If that owner does not wait for the key, it returns a
// [*lease.NotWaitingError], and nothing was done. Otherwise it returns what [Node.Propose]
// does for one mutation.
func (n *Node) ReleaseTo(ctx context.Context, m lease.Mutation, to string) (lease.Result, error) {
	c := newCall(ctx, [][]byte{fsm.EncodeMutation(m)})
	c.items[0].mutation = &m
	c.items[0].to = to
	outcomes, err := n.proposer.propose(ctx, c)
	if err != nil {
		return lease.Result{}, err
	}
	return outcomes[0].Result, outcomes[0].Err
}

// Wait commits an acquire. While the key is held, the acquire stays in the key's wait queue for up to lp.Wait.
// The result is that of [Node.Propose] for one mutation.
//
// One call is a "poll". To wait for longer, a client sends a series of overlapping polls with the same request
// ID, which form one "attempt". If a poll times out, or a newer one replaces it, it returns a
// [*lease.HeldError] with the queue position.
//
// The newer of two polls is the one with the larger lp.Waited or, if that is equal, the later arrival. An older
// poll that arrives late also waits, and takes over if the newer one finishes first.
//
// When this node loses leadership or its quorum, polls that are not in an entry fail with
// [lease.ErrUnavailable]. Too many waiters, or too many polls per attempt, cause a [*lease.ExhaustedError].
//
// When ctx is done, the attempt leaves the queue immediately, unless it has another poll or this one was
// replaced. A grant that races with the cancellation is released.
func (n *Node) Wait(ctx context.Context, lp lease.Poll) (lease.Result, error) {
	if !n.IsLeader() {
		return lease.Result{}, n.notLeader()
	}
	quorumLost := *n.monitor.quorumLost.Load() // closed when no quorum responds to pings
	select {
	case <-quorumLost:
		return lease.Result{}, n.monitor.noQuorum()
	default:
	}

	if err := n.admission.admit(ctx, lp.Mutation.Key); err != nil {
		return lease.Result{}, err
	}
	p, err := n.waits.join(ctx, lp)
	if err != nil {
		return lease.Result{}, err
	}
	outcome := n.awaitPoll(ctx, p, quorumLost)
	return outcome.Result, outcome.Err
}

// awaitPoll returns the outcome of p. It ends the poll when its time is up, when quorumLost is closed, or
// when ctx is done.
//
// After pollExpired, the loop still waits for p.done, because an acquire that is in flight may yet be granted.
func (n *Node) awaitPoll(ctx context.Context, p *poll, quorumLost <-chan struct{}) lease.Outcome {
	timer := time.NewTimer(waitWithin(ctx, p.wait))
	defer timer.Stop()

	hasQuorum := true
	for {
		select {
		case <-p.done:
			if _, held := errors.AsType[*lease.HeldError](p.outcome.Err); held && !hasQuorum {
				return lease.Outcome{Err: n.monitor.noQuorum()} // "held" may be stale if there is a new leader
			}
			return p.outcome
		case <-quorumLost:
			hasQuorum = false
			quorumLost = nil // a closed channel would be selected again
			n.waits.pollExpired(p)
		case <-timer.C:
			n.waits.pollExpired(p)
		case <-ctx.Done():
			return n.waits.pollCanceled(p, context.Cause(ctx))
		case <-n.ctx.Done():
			return n.waits.pollCanceled(p, errors.New("this node is stopping"))
		}
	}
}

// Waiters returns a page of the waiters for a key, if this node is the leader. The request must be
// valid and set a page size. Each page is a consistent view and needs no log entry. Call
// [Node.ConfirmLeadership] to rule out a stale leader.
func (n *Node) Waiters(req lease.WaitersRequest) (lease.WaitersPage, error) {
	if !n.IsLeader() {
		return lease.WaitersPage{}, n.notLeader()
	}
	return n.waits.waiters(req), nil
}

// Tick commits an entry with the leader's clock and no mutation.
func (n *Node) Tick(ctx context.Context) error { return n.proposer.tick(ctx) }

// ConfirmLeadership verifies that this node was the leader at some point after the call began: a
// quorum has responded, in this node's opened term, to requests sent since then. Every mutation
// acknowledged before the call is then applied locally, so a local read is linearizable
// (ReadIndex). It returns [lease.ErrUnavailable] if this node is not the leader or ctx is done
// first.
//
// One round of heartbeats serves all calls that are waiting when it starts.
func (n *Node) ConfirmLeadership(ctx context.Context) error { return n.reads.confirm(ctx) }

// ChangeMember applies a membership change on the leader and returns once it is committed. It is
// idempotent. Errors:
//
//   - [lease.ErrUnavailable]: a retry may succeed, for example after this node stepped down in
//     order to be removed.
//   - [lease.ErrOutcomeUnknown]: the change may still take effect, or was partly applied.
//   - [*lease.MemberError]: a precondition is not met.
func (n *Node) ChangeMember(ctx context.Context, c lease.MemberChange) error {
	return n.membership.change(ctx, c)
}

// ChangeSettings changes the named cluster settings on the leader and returns the resulting
// settings. It returns a [*lease.InvalidError] for an invalid name or value. It is safe to retry
// after an unknown outcome.
func (n *Node) ChangeSettings(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	if !n.IsLeader() {
		return fsm.Settings{}, n.notLeader()
	}
	current, _ := n.cfg.FSM.Settings()
	changed, err := current.With(changes)
	if err == nil && changed.EntryVersion != current.EntryVersion {
		err = &lease.InvalidError{
			Field:   "entry-version",
			Problem: "cannot be set",
			Limit:   "raised automatically once all members support a newer version",
		}
	}

	if err != nil {
		return fsm.Settings{}, err
	}
	for name := range changes {
		if err := n.supports("the setting "+name, fsm.SettingVersion(name)); err != nil {
			return fsm.Settings{}, err
		}
	}
	return n.applyChanges(ctx, changes)
}

// Restore commits one step of a backup restore, encoded by [fsm.EncodeRestoreStep]. A step is safe
// to retry after an unknown outcome. It returns [*lease.InvalidError], [*lease.RestoreError],
// [*lease.NotSupportedError] or an error of [Node.Propose].
func (n *Node) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	decoded, err := fsm.DecodeRestoreStep(step)
	if err != nil {
		return lease.RestoreProgress{}, err
	}

	l := n.openedTerm()
	if l == nil {
		return lease.RestoreProgress{}, n.notLeader()
	}
	if decoded.Begin != nil {
		if err := n.supports("restoring this backup", decoded.Begin.Settings.EntryVersion); err != nil {
			return lease.RestoreProgress{}, err
		}
	}

	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	future, err := n.applyEntry(fsm.EncodeRestore(stamp, step))
	if err != nil {
		return lease.RestoreProgress{}, err
	}
	if err := n.await(ctx, future); err != nil {
		return lease.RestoreProgress{}, classifyError(err, future)
	}

	switch response := future.Response().(type) {
	case lease.RestoreProgress:
		return response, nil
	case *lease.RestoreError:
		return lease.RestoreProgress{}, response
	case *fsm.TermError: // the term changed after the entry was stamped, so nothing was done
		wakeup.Signal(n.reopenTerm)
		return lease.RestoreProgress{}, fmt.Errorf("%w: %w", lease.ErrUnavailable, response)
	default:
		return lease.RestoreProgress{}, fmt.Errorf("%w: the state machine returned %v",
			lease.ErrOutcomeUnknown, response)
	}
}
