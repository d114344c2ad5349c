package raftnet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/raftcompat"
)

// replica is the state that all components of a [Node] share by embedding it: the raft instance, the current
// leadership, and the lifetime of the goroutines. It depends on no component, and is safe for concurrent use.
// (It is a replica of the raft log, and has nothing to do with the replicas of a user's service.)
//
// A leader has "opened" its term once the term's first entry is applied: see [Node.openTerm]. It can serve requests
// only then, because it needs the latest state and a cluster clock.
type replica struct {
	cfg  Config
	raft *raftcompat.Node
	load *loadMeter // measures how late this node's work is, while it leads
	// started is closed once the field raft is set. raft's goroutines start before that.
	started chan struct{}

	// leadership is the term that this node has opened as the leader; nil if none.
	leadership atomic.Pointer[leadership]
	// reopenTerm makes leadershipLoop check whether the term must be opened.
	reopenTerm chan struct{}

	ctx     context.Context // done when the node stops
	wg      sync.WaitGroup
	futures backgroundCalls // goroutines that wait for raft's futures; see await
}

// Elected reports whether this node is raft's leader, even if it has not opened its term yet.
func (r *replica) Elected() bool { return r.raft.State() == raft.Leader }

// IsLeader reports whether this node is the leader and has opened its term, so that it can serve
// mutations and reads. Another node may have been elected since: see [Node.ConfirmLeadership].
func (r *replica) IsLeader() bool { return r.openedTerm() != nil }

// openedTerm returns the leadership of raft's current term, or nil if this node is not the leader or
// has not opened the term.
func (r *replica) openedTerm() *leadership {
	l := r.leadership.Load()
	if l == nil || r.raft.State() != raft.Leader || r.raft.CurrentTerm() != l.term {
		return nil
	}
	return l
}

func (r *replica) notLeader() error {
	return fmt.Errorf("node %q is not the leader: %w", peer.NodeName(r.cfg.ID), lease.ErrUnavailable)
}

// Reading returns the leader's reading of the cluster clock, and false if this node is not the
// leader.
func (r *replica) Reading() (lease.Instant, bool) {
	l := r.openedTerm()
	if l == nil {
		return 0, false
	}
	return l.reading(r.cfg.Clock.Monotonic()), true
}

// Leader returns the raft ID of the leader that this node knows, or "" if it knows none.
func (r *replica) Leader() string {
	_, id := r.raft.LeaderWithID()
	return string(id)
}

// NotifyLeaderChange signals changed, without blocking, whenever the result of [Node.Leader] changes.
// The channel needs a buffer of one. There is no signal when a candidate's leader falls silent or is heard again,
// so the caller must also poll.
func (r *replica) NotifyLeaderChange(changed chan struct{}) {
	// The observer has no channel. Its filter function sends the signal, and lets no observation through.
	r.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.LeaderObservation); ok {
			wakeup.Signal(changed)
		}
		return false
	}))
}

// Term returns raft's current term.
func (r *replica) Term() uint64 { return r.raft.CurrentTerm() }

// abstains reports whether this node must not campaign now: it cannot write its log, or the log lacks entries
// that another member knows to be committed.
func (r *replica) abstains() bool {
	<-r.started
	if r.cfg.Abstain() {
		return true
	}
	return r.cfg.Committed != nil && r.raft.LastIndex() < r.cfg.Committed()
}

// ConfiguredMember is a member of the latest configuration.
type ConfiguredMember struct {
	ID    string
	Addr  string
	Voter bool
}

// Members returns the members of the latest configuration, committed or not.
func (r *replica) Members() []ConfiguredMember {
	future := r.raft.GetConfiguration()
	if future.Error() != nil {
		return nil
	}
	var members []ConfiguredMember
	for _, s := range future.Configuration().Servers {
		members = append(members, ConfiguredMember{
			ID:    string(s.ID),
			Addr:  peer.RecordedAddr(s),
			Voter: s.Suffrage == raft.Voter,
		})
	}
	return members
}

func (r *replica) voters() []raft.ServerID {
	var voters []raft.ServerID
	for _, m := range r.Members() {
		if m.Voter {
			voters = append(voters, raft.ServerID(m.ID))
		}
	}
	return voters
}

// matched returns the index up to which a member's log is known to equal this leader's.
func (r *replica) matched(id raft.ServerID) uint64 {
	return r.raft.Acks.Matched(id, r.raft.CurrentTerm())
}

// applyEntry passes an entry to raft, in the version that the cluster currently writes. If members could not decode it,
// it is not proposed, and the error is [lease.ErrUnavailable]. That indicates a bug, such as a missing call of
// [replica.supports].
func (r *replica) applyEntry(entry []byte) (raft.ApplyFuture, error) {
	if err := r.cfg.FSM.PrepareEntry(entry); err != nil {
		return nil, fmt.Errorf("%w: members could not decode the log entry: %w", lease.ErrUnavailable, err)
	}
	return r.raft.Apply(entry, enqueueTimeout), nil
}

// applyChanges commits a change of the cluster settings, and returns the resulting settings.
func (r *replica) applyChanges(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	future, err := r.applyEntry(fsm.EncodeChanges(changes))
	if err != nil {
		return fsm.Settings{}, err
	}
	if err := r.await(ctx, future); err != nil {
		return fsm.Settings{}, classifyError(err, future)
	}

	switch response := future.Response().(type) {
	case fsm.Settings:
		return response, nil
	case error:
		return fsm.Settings{}, response
	default:
		return fsm.Settings{}, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, response)
	}
}

// supports checks that all members can decode a feature that needs the given version of the log format, the "entry
// version". If not, it returns a [*lease.NotSupportedError] that names the feature. The entry version never decreases,
// so a nil result stays valid while a mutation is queued.
func (r *replica) supports(what string, version uint64) error {
	if version <= fsm.MinEntryVersion {
		return nil
	}
	if !r.IsLeader() { // until the term is opened, the settings may be missing or stale
		return r.notLeader()
	}
	if settings, _ := r.cfg.FSM.Settings(); settings.EntryVersion >= version {
		return nil
	}
	err := &lease.NotSupportedError{Feature: what}
	if r.cfg.Members != nil {
		err.Members = r.cfg.Members.Outdated(version)
	}
	return err
}

// errNoResponse means that a raft future was not resolved in time.
var errNoResponse = errors.New("no response from raft")

// await waits for a future until ctx is done. It needs a goroutine because futures cannot be
// canceled and may never resolve (RW12).
func (r *replica) await(ctx context.Context, future raft.Future) error {
	result := make(chan error, 1)
	if err := r.futures.start(func() { result <- future.Error() }); err != nil {
		return fmt.Errorf("%w: %w", errNoResponse, err)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errNoResponse, context.Cause(ctx))
	}
}

// waitFutures waits for all pending futures. A leader without a quorum resolves them when it steps
// down, after the election timeout at the latest.
func (r *replica) waitFutures() {
	done := make(chan struct{})
	go func() {
		r.futures.close()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(r.cfg.Tuning.ElectionTimeout + stopWait):
		r.cfg.Logger.Warn("raft futures still pending at shutdown")
	}
}

// pollUntil returns true as soon as condition holds, and false if ctx is done first.
func (r *replica) pollUntil(ctx context.Context, interval time.Duration, condition func() bool) bool {
	for !condition() {
		select {
		case <-ctx.Done():
			return false
		case <-r.ctx.Done():
			return false
		case <-wakeup.Next(interval):
		}
	}
	return true
}

// repeat calls do() immediately, and then at every interval until the node stops.
func (r *replica) repeat(interval time.Duration, do func()) {
	r.pollUntil(r.ctx, interval, func() bool {
		do()
		return false
	})
}
