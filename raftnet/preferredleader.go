package raftnet

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/failback"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// This file moves the leadership to a preferred voter: one with a higher [Config.Priority] than the leader's. The
// leader decides which of them are fit to lead, and package failback decides when to hand over.
//
// Elections disregard priorities, so that they are never slower, and nodes of all versions rank the candidates alike.

// toleratedChecks is for how many checks a voter may lag, or have a slow disk, before its wait starts again. They take
// a second, which allows for a distant voter, and for one slow write.
const toleratedChecks = 5

// unfitness says why a preferred member cannot take over.
type unfitness string

const (
	fit            unfitness = ""
	unfitSilent    unfitness = "it does not respond"
	unfitLearner   unfitness = "it is a learner"
	unfitAbstains  unfitness = "it is starting, is stalled, or cannot write its log"
	unfitNoQuorum  unfitness = "it does not reach a quorum"
	unfitLagging   unfitness = "it has not caught up"
	unfitSlowWrite unfitness = "its disk is much slower than another voter's"
)

// leaderPreference hands the leadership over to a preferred voter. Only close is safe for concurrent use.
type leaderPreference struct {
	*membership
	began   time.Time
	tracker failback.Tracker
	watched map[string]preferredMember // by raft ID; empty on a follower
	commits []uint64                   // the commit index at each of the last toleratedChecks checks, oldest first
	busy    chan struct{}              // a semaphore that a handover holds, and that close takes for good
}

// preferredMember is what the leader remembers of a preferred member between two checks.
type preferredMember struct {
	unfit      unfitness
	slowChecks int // the consecutive checks at which its disk was slow
}

// check runs every slowLeaderPoll.
func (p *leaderPreference) check() {
	var candidates []failback.Candidate
	if p.IsLeader() {
		candidates = p.watchPreferred()
	} else {
		p.watched, p.commits = nil, nil
	}

	now := time.Since(p.began)
	plans := p.tracker.Observe(now, candidates)
	for _, plan := range plans {
		if plan.New {
			p.logPlan(plan, plan.DueAt-now)
		}
	}
	for _, plan := range plans {
		if now >= plan.DueAt && p.watched[plan.Name].slowChecks == 0 {
			p.handOver(plan.Candidate)
			return
		}
	}
}

// watchPreferred judges the preferred members, and returns those that are fit.
func (p *leaderPreference) watchPreferred() (candidates []failback.Candidate) {
	previous := p.watched
	p.watched = nil
	for id, other := range p.transfers.monitor.detector.Peers() {
		if other.Priority <= p.cfg.Priority {
			continue
		}
		m := p.judge(raft.ServerID(id), other, previous[id])
		if m.unfit == fit {
			candidates = append(candidates, failback.Candidate{Name: id, Priority: other.Priority})
		} else if m.unfit != previous[id].unfit {
			p.cfg.Logger.Info("delaying the handover to a higher priority until the node is healthy",
				"to", peer.NodeName(id), "priority", other.Priority, "reason", string(m.unfit))
		}
		if p.watched == nil {
			p.watched = map[string]preferredMember{}
		}
		p.watched[id] = m
	}
	p.commits = append(p.commits, p.raft.CommitIndex())
	p.commits = slices.Delete(p.commits, 0, max(0, len(p.commits)-toleratedChecks))
	p.remeasureDisks()
	return candidates
}

func (p *leaderPreference) judge(id raft.ServerID, other failover.Peer, previous preferredMember) preferredMember {
	var m preferredMember
	fastest := min(p.transfers.monitor.progress().WriteLatency, p.transfers.fastestFollowerWrite())
	if clearlySlower(other.WriteLatency, fastest) { // as the leader, it would step aside again
		m.slowChecks = previous.slowChecks + 1
	}
	switch {
	case !other.Responsive:
		m.unfit = unfitSilent
	case !slices.Contains(p.voters(), id):
		m.unfit = unfitLearner
	case !other.Electable:
		m.unfit = unfitAbstains
	case other.NoQuorum:
		m.unfit = unfitNoQuorum
	case len(p.commits) == toleratedChecks && p.matched(id) < p.commits[0]:
		m.unfit = unfitLagging
	case m.slowChecks > toleratedChecks:
		m.unfit = unfitSlowWrite
	}
	return m
}

// remeasureDisks commits an entry if the cluster is idle, and a preferred voter's disk counts as slow. Only a write
// can show that it has recovered.
func (p *leaderPreference) remeasureDisks() {
	if len(p.commits) < toleratedChecks || p.commits[0] != p.raft.LastIndex() {
		return
	}
	for _, m := range p.watched {
		if m.unfit == unfitSlowWrite {
			ctx, cancel := context.WithTimeout(p.ctx, slowLeaderPoll)
			_ = p.tick(ctx) // the next check tries again
			cancel()
			return
		}
	}
}

func (p *leaderPreference) logPlan(plan failback.Plan, wait time.Duration) {
	fields := []any{
		"to", peer.NodeName(plan.Name), "priority", plan.Priority, "wait", wait.Round(time.Second).String(),
		"until", p.cfg.Clock.Wall().Add(wait).UTC().Format(time.RFC3339),
	}
	if plan.Delayed {
		p.cfg.Logger.Warn("delaying the handover to a higher priority, because an earlier one did not last", fields...)
	} else {
		p.cfg.Logger.Info("a voter with a higher priority takes over if it stays healthy", fields...)
	}
}

// handOver transfers the leadership to c, unless the membership is changing or the node is stopping.
func (p *leaderPreference) handOver(c failback.Candidate) {
	select {
	case p.changing <- struct{}{}:
		defer func() { <-p.changing }()
	default: // the next check tries again
		return
	}
	select {
	case p.busy <- struct{}{}:
		defer func() { <-p.busy }()
	default:
		return
	}
	if !p.IsLeader() { // an operator's transfer has just ended
		return
	}

	p.tracker.HandOver(time.Since(p.began), c)
	defer p.tracker.Interrupt(c)
	p.cfg.Metrics.failoverEvent(priorityTransferStarted)
	p.cfg.Logger.Info("transferring leadership to a voter with a higher priority",
		"to", peer.NodeName(c.Name), "priority", c.Priority)
	if err := p.transferIfStoring(raft.ServerID(c.Name)); err != nil {
		p.cfg.Logger.Warn("leadership transfer failed", "error", err)
	}
}

// transferIfStoring first tests the voter with an entry, which delays no client. In an idle cluster, nothing else
// would show that its disk has failed.
func (p *leaderPreference) transferIfStoring(id raft.ServerID) error {
	storing, err := p.storing(p.ctx, id)
	if err != nil {
		return err
	}
	if len(storing) == 0 {
		return errors.New("the voter does not store new entries")
	}
	return p.transfers.transferTo(p.ctx, id)
}

// close waits for a handover in progress, and prevents any other. A stopping leader chooses its own successor, and
// must not ask a second voter to campaign. Call it once.
func (p *leaderPreference) close() { p.busy <- struct{}{} }
