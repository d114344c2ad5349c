package raftcompat

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// This file starts an election on demand, so that a node whose leader has failed need not wait for raft's timeout.
//
// The raft library has no call for that. But it campaigns immediately when it receives TimeoutNow, the request with
// which a leader transfers its leadership. So the node "injects" a forged TimeoutNow. It does so through the
// [rpcFilter], which sits between the transport and raft, and forwards every incoming request.
//
// Names such as RW14 refer to the library's problems in docs/internals/raft-workarounds.md.

// injectAttempts limits how often an injection starts over because another request came in.
const injectAttempts = 10

var errNotConfirmed = errors.New("campaign was not confirmed")

// Campaign starts an election for a term above afterTerm, without a pre-vote, and reports whether it did. It first lets
// raft process all pending requests, and then calls allowed. If that returns false, no election starts.
func (n *Node) Campaign(afterTerm uint64, allowed func() bool) bool {
	return n.filter.injectTimeoutNow(n.ctx, afterTerm, allowed)
}

// injectTimeoutNow makes raft start an election for a term above afterTerm if allowed() returns true, and reports
// whether it did.
//
// raft obeys TimeoutNow even if it has just voted for another node, and would spoil that node's election (RW14). So the
// filter forwards no request, such as one for a vote, between the last call of allowed() and the injection.
func (f *rpcFilter) injectTimeoutNow(ctx context.Context, afterTerm uint64, allowed func() bool) bool {
	err := f.exclusively(func() error {
		confirmed := f.confirmWhenIdle(ctx, allowed)
		if !confirmed {
			return errNotConfirmed
		}
		if afterTerm > 0 {
			// raft campaigns for its current term plus one, so raise the current term to afterTerm first.
			f.becomeFollower(afterTerm)
		}
		// Apply the same workarounds as for a TimeoutNow from the network. They include endCandidacy.
		request := f.rewrite(&raft.TimeoutNowRequest{RPCHeader: localHeader()})
		return f.call(raft.RPC{Command: request}).Error
	})
	return err == nil
}

// confirmWhenIdle lets raft process all incoming requests, and reports whether allowed() holds after the last one. Any
// request could change the answer, so the check starts over if another request arrives meanwhile.
func (f *rpcFilter) confirmWhenIdle(ctx context.Context, allowed func() bool) bool {
	for range injectAttempts {
		drained := f.drain(ctx) // waits until raft has processed the requests that it already has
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

// endCandidacy turns a candidate into a follower, before a TimeoutNow is passed to raft. A candidate would ignore that
// request, and campaign again only after the election timeout (RW15).
func (n *Node) endCandidacy() {
	// A candidate in its pre-vote becomes a follower at a heartbeat of the current term. A candidate that has skipped
	// the pre-vote does so only at a heartbeat of a later term. So try both terms, in that order.
	for _, term := range []uint64{n.CurrentTerm(), n.CurrentTerm() + 1} {
		if n.State() == raft.Candidate {
			n.filter.becomeFollower(term)
		}
	}
}

// becomeFollower makes raft a follower in term, unless it is in a later term already. It does so with a forged
// heartbeat that names no leader. That is safe: it changes only the state and the term, and a node may always
// raise its own term.
func (f *rpcFilter) becomeFollower(term uint64) {
	f.call(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: localHeader(), Term: term}})
}

// LeaderWithID returns the leader that this node knows, or empty strings.
//
// It corrects raft's answer in one case (RW39). Suppose that n2 loses an election to n1. It learns that n1 leads, but
// remains a candidate for a while, and is then partitioned. Only followers notice missing heartbeats, so raft on n2
// would name n1 as the leader for as long as the partition lasts.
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
