package failover

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides when a leaderless node campaigns. Once a quorum would vote for it, the node waits for as long as
// the better candidates need to try first, and then starts an election.

// pollGrace is how long a candidate waits for the remaining voters once a quorum agrees.
const pollGrace = 20 * time.Millisecond

// candidacy is the state of this node's attempts to become the leader.
type candidacy struct {
	attempts int       // its recent campaigns; nodes with fewer go first
	agreedAt time.Time // when a quorum became ready to vote for it; zero if none is
	starting bool      // it has decided to campaign, although raft may still show it as a follower
}

func (c *candidacy) quorumAgrees() {
	if c.agreedAt.IsZero() {
		c.agreedAt = time.Now()
	}
}

func (c *candidacy) quorumLost() { c.agreedAt = time.Time{} }

func (c *candidacy) letOthersGoFirst() { c.attempts = max(1, c.attempts) }

func (c *candidacy) forgetAttempts() { c.attempts = 0 }

// updatePollLocked counts the votes for this node, and records since when it could win. A node that is not
// ready to be a candidate has no votes.
func (d *Detector) updatePollLocked(s Status) tally {
	var t tally
	if d.readyToVoteLocked(s) && d.electable(s) {
		t = d.tallyLocked(s)
	}

	if t.canWin() {
		d.candidacy.quorumAgrees()
	} else {
		d.candidacy.quorumLost()
	}
	return t
}

// mayCampaignLocked reports whether a quorum would vote for this node, and better candidates have had
// their turn. t is the result of updatePollLocked.
func (d *Detector) mayCampaignLocked(s Status, t tally) bool {
	if !t.canWin() {
		return false
	}
	wait := time.Duration(t.betterCandidates) * d.electionTimeLocked(s)
	if t.undecided > 0 {
		wait += pollGrace + d.quorumRoundTripLocked(s)
	}
	return time.Since(d.candidacy.agreedAt) >= wait
}

// tryCampaign starts an election if the poll still allows it.
func (d *Detector) tryCampaign() {
	status := d.cfg.Node.Status()
	afterTerm, allowed := d.planCampaign(status)
	if !allowed {
		return
	}
	previousTerm := status.Term
	started := d.cfg.Node.Campaign(afterTerm, func() bool {
		latest := d.cfg.Node.Status()
		previousTerm = latest.Term
		return d.confirmCampaign(latest)
	})
	if !started {
		d.campaignAbandoned()
		return
	}

	d.campaignStarted()
	wakeup.Signal(d.changed)
	d.cfg.Count(Campaigned)
	d.cfg.Logger.Info("a quorum has no working leader; starting an election", "previous_term", previousTerm)
}

// planCampaign returns the term that a campaign must exceed, and whether this node may campaign now.
func (d *Detector) planCampaign(s Status) (afterTerm uint64, allowed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	poll := d.updatePollLocked(s)
	allowed = d.mayCampaignLocked(s, poll)
	return d.tallyLocked(s).laterTerm, allowed
}

// confirmCampaign counts the votes again after raft has processed its pending requests, because one of them may
// have come from a new leader. It returns whether the campaign goes ahead. If so, d.candidacy.starting makes
// this node's reports say that it is campaigning, so that the others hold back.
func (d *Detector) confirmCampaign(s Status) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.State == raft.Leader {
		d.candidacy.starting = false
		return false
	}
	poll := d.updatePollLocked(s)
	d.candidacy.starting = d.mayCampaignLocked(s, poll)
	return d.candidacy.starting
}

func (d *Detector) campaignAbandoned() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.candidacy.starting = false
}

func (d *Detector) campaignStarted() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.candidacy.starting = false
	d.candidacy.attempts++
	d.election.restartTimer(time.Now())
	d.verdict.reason = noSuspicion // a node does not count as leaderless during its election
}
