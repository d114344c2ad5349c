package raftcompat

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// This file starts an election on demand, by "injecting" a forged TimeoutNow: the request by which a leader tells a
// follower to campaign. The [rpcFilter] can do so because it sits between the transport and raft, and "forwards" every
// incoming request.

// injectAttempts limits how often an injection starts over because another request came in.
const injectAttempts = 10

var errNotConfirmed = errors.New("campaign was not confirmed")

// Campaign starts an election for a term above after, without a pre-vote, and reports whether it did. It
// calls allowed once raft has processed all pending requests, and does nothing if that returns false.
func (n *Node) Campaign(after uint64, allowed func() bool) bool {
	return n.filter.injectTimeoutNow(n.ctx, after, allowed)
}

// endCandidacy turns a candidate into a follower. A candidate ignores TimeoutNow (RW15) and would
// retry only after the election timeout.
func (n *Node) endCandidacy() {
	// During its pre-vote, a candidate yields to a heartbeat of the current term. One that has skipped the
	// pre-vote yields only to a later term. So try both, in that order.
	for _, term := range []uint64{n.CurrentTerm(), n.CurrentTerm() + 1} {
		if n.State() == raft.Candidate {
			n.filter.follow(term)
		}
	}
}

// LeaderWithID returns the leader that this node knows, or empty strings.
//
// A node that has lost its campaign learns of the winner, but remains a candidate for a while. raft forgets a silent
// leader only as a follower, so if that node is partitioned meanwhile, raft names the winner forever (RW39).
func (n *Node) LeaderWithID() (raft.ServerAddress, raft.ServerID) {
	if n.State() == raft.Candidate && n.leaderIsSilent() {
		return "", ""
	}
	return n.Raft.LeaderWithID()
}

func (n *Node) leaderIsSilent() bool {
	contact := n.leaderContact.Load()
	return contact == nil || time.Since(*contact) >= n.cfg.Raft.HeartbeatTimeout
}

// noteLeaderContact records the time of a request from a leader. raft's own LastContact would not do, because raft
// updates it only after it has notified its observers of a new leader.
func (n *Node) noteLeaderContact(request any) {
	if _, ok := request.(*raft.AppendEntriesRequest); ok { // which includes heartbeats
		now := time.Now()
		n.leaderContact.Store(&now)
	}
}

// injectTimeoutNow makes raft start an election for a term above afterTerm if allowed() returns true, and reports
// whether it did.
//
// raft obeys TimeoutNow even if it has just voted for another node (RW14 in docs/internals/raft-workarounds.md), and
// would spoil that node's election. So nothing is forwarded between the last call of allowed() and the injection.
func (f *rpcFilter) injectTimeoutNow(ctx context.Context, afterTerm uint64, allowed func() bool) bool {
	err := f.exclusively(func() error {
		confirmed := f.confirmWhenIdle(ctx, allowed)
		if !confirmed {
			return errNotConfirmed
		}
		if afterTerm > 0 {
			// raft campaigns for its current term plus one, so raise the current term to afterTerm first.
			f.follow(afterTerm)
		}
		// Apply the same workarounds as for a TimeoutNow from the network. They include endCandidacy.
		request := f.rewrite(&raft.TimeoutNowRequest{RPCHeader: localHeader()})
		return f.call(raft.RPC{Command: request}).Error
	})
	return err == nil
}

// confirmWhenIdle lets raft process all incoming requests, and reports whether allowed() holds after the last one.
//
// drain waits until raft has processed the requests that it already has. forwardPending then looks for a new one from
// the network. A new request could change the answer of allowed(), so the check starts over.
func (f *rpcFilter) confirmWhenIdle(ctx context.Context, allowed func() bool) bool {
	for range injectAttempts {
		drained := f.drain(ctx)
		if !drained || !allowed() {
			return false
		}
		forwarded := f.forwardPending(f.Transport.Consumer())
		if !forwarded { // nothing new has arrived, so the answer stands
			return true
		}
	}
	return false
}

// follow makes raft a follower in term, unless it is in a later term already. It does so with a forged
// heartbeat that names no leader. That is safe: it changes only the state and the term, and a node may always
// raise its own term.
func (f *rpcFilter) follow(term uint64) {
	f.call(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: localHeader(), Term: term}})
}
