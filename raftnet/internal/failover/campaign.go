package failover

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides when a leaderless node campaigns. Once a quorum would vote for it, the node waits for as long as
// the better candidates need to try first, and then starts an election.
//
// For example, A and B lose their leader. Each "polls" the other, which means that it reads its latest ping response,
// and finds that it could win. A is the better candidate, and campaigns immediately. B waits for the time of one
// election, and campaigns only if A has not taken over by then.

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

// letOthersGoFirst ranks this node behind those that have not campaigned recently.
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
	if t.undecided > 0 { // a voter that is not yet known to be leaderless may be a better candidate
		wait += pollGrace + d.latestQuorumRoundTripLocked(s)
	}
	return time.Since(d.candidacy.agreedAt) >= wait
}

// repollLocked updates the poll, and reports whether this node may campaign now.
func (d *Detector) repollLocked(s Status) bool {
	poll := d.updatePollLocked(s)
	return d.mayCampaignLocked(s, poll)
}

// tryCampaign starts an election if the poll still allows it.
func (d *Detector) tryCampaign() {
	status := d.cfg.Node.Status()
	afterTerm, allowed := d.planCampaign(status)
	if !allowed {
		return
	}

	// Campaign lets raft process its pending requests, and then calls this function to confirm the decision. One of
	// those requests may have come from a new leader.
	started := d.cfg.Node.Campaign(afterTerm, func() bool {
		status = d.cfg.Node.Status()
		return d.confirmCampaign(status)
	})
	if !started {
		d.campaignAbandoned()
		return
	}

	d.campaignStarted()
	wakeup.Signal(d.changed)
	d.cfg.Count(Campaigned)
	d.cfg.Logger.Info("a quorum has no working leader; starting an election", "previous_term", status.Term)
}

// planCampaign returns the term that a campaign must exceed, and whether this node may campaign now.
func (d *Detector) planCampaign(s Status) (afterTerm uint64, allowed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	allowed = d.repollLocked(s)
	return d.tallyLocked(s).laterTerm, allowed
}

// confirmCampaign returns whether the campaign goes ahead. If so, this node reports that it is campaigning from now
// on, so that the others hold back. Either campaignStarted or campaignAbandoned must follow.
func (d *Detector) confirmCampaign(s Status) (confirmed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.State != raft.Leader {
		confirmed = d.repollLocked(s)
	}
	d.candidacy.starting = confirmed
	return confirmed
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
