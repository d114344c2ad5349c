package failover

import (
	"cmp"
	"math/bits"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides when a leaderless node campaigns. The node polls the other voters: their responses to
// its pings show whether they are leaderless too, and would vote for it. Once a quorum would, the node waits
// for as long as the better candidates need to try first, and then starts an election.
//
// [Detector.step] calls updatePollLocked and mayCampaignLocked. If the latter returns true, [Detector.tryCampaign]
// runs on another goroutine. Throughout, s is this node's status, and d.links has the latest report of each other
// member.

const (
	// pollGrace is how long a candidate waits for the remaining voters once a quorum agrees.
	pollGrace = 20 * time.Millisecond
	// electionSteps is the maximum number of sequential writes, or round trips, in an election.
	electionSteps = 5
	// slowWrite is the log write latency from which a disk counts as slow, which makes its node a worse
	// candidate.
	slowWrite = 50 * time.Millisecond
)

// tally is the result of a poll. It counts voters, including this node.
type tally struct {
	voters int
	// votes counts the leaderless voters that would vote for this node.
	votes int
	// betterCandidates counts the leaderless voters that are better candidates than this node.
	betterCandidates int
	// undecided counts the voters that respond, but are not known to be leaderless.
	undecided int
	// hasSuccessor means that another node has taken over, or is doing so.
	hasSuccessor bool
	// laterTerm is the highest term of a leaderless voter, if that is above this node's, and otherwise 0. The
	// campaign must skip past it. For example, if failed elections have taken a voter to term 9 while this node
	// is in term 5, the voter would reject a campaign for term 6. So this node campaigns for term 10.
	laterTerm uint64
}

// canWin reports whether a quorum would vote for this node, and no other node is taking over.
func (t tally) canWin() bool { return !t.hasSuccessor && t.votes > t.voters/2 }

// tallyLocked evaluates the responses to the pings that were sent since this node became leaderless.
func (d *Detector) tallyLocked(s Status) tally {
	t := tally{voters: 1, votes: 1} // this node
	lastTerm, lastIndex := d.cfg.Node.LastEntry()
	for _, l := range d.links {
		if voter, _ := suffrage(s.Members, l.id); !voter {
			continue
		}
		t.voters++
		if !d.responsiveLocked(l) {
			continue
		}

		r := l.report
		leadsOrCampaigns := r.IsLeader || r.Campaigning
		switch {
		case r.Electable && r.Term >= s.Term && leadsOrCampaigns:
			// The report does not count if its sender has since fallen silent, as a failed leader does.
			t.hasSuccessor = t.hasSuccessor || l.silence() < d.thresholdLocked(s, d.cfg.MinSilence)
		case !r.Leaderless || l.sentAt.Before(d.verdict.leaderlessAt):
			t.undecided++
		default:
			if r.Term > s.Term {
				t.laterTerm = max(t.laterTerm, r.Term)
			}
			// By raft's rule, a voter rejects a candidate whose log is behind its own.
			logOrder := cmp.Or(cmp.Compare(r.LastTerm, lastTerm), cmp.Compare(r.LastIndex, lastIndex))
			if logOrder <= 0 {
				t.votes++
			}
			if r.Electable && d.isBetterCandidateLocked(s, l, logOrder) {
				t.betterCandidates++
			}
		}
	}
	return t
}

// isBetterCandidateLocked reports whether the voter of l should campaign before this node. logOrder is
// positive if the voter's log is ahead of this node's, and negative if it is behind. Fewer recent campaigns count
// most, so that a node that responds to pings but cannot lead does not try again and again.
func (d *Detector) isBetterCandidateLocked(s Status, l *link, logOrder int) bool {
	r := l.report
	switch {
	case r.Attempts != d.ownCampaigns:
		return r.Attempts < d.ownCampaigns
	case logOrder != 0:
		return logOrder > 0
	case diskRank(r.Progress) != diskRank(s.Progress):
		return diskRank(r.Progress) < diskRank(s.Progress)
	default:
		return l.id < d.cfg.ID
	}
}

// diskRank is higher for a slower disk. It is coarse, so that all healthy disks are equal: 0 for writes below
// 50 ms, 1 below 100 ms, 2 below 200 ms, and so on.
func diskRank(p Progress) int { return bits.Len64(uint64(p.WriteLatency / slowWrite)) }

// updatePollLocked counts the votes for this node, and records since when it could win. A node that is not
// ready to be a candidate has no votes.
func (d *Detector) updatePollLocked(s Status) tally {
	var t tally
	if d.readyToVoteLocked(s) && d.electable(s) {
		t = d.tallyLocked(s)
	}

	if !t.canWin() {
		d.agreedAt = time.Time{}
	} else if d.agreedAt.IsZero() {
		d.agreedAt = time.Now()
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
	return time.Since(d.agreedAt) >= wait
}

// readyToVoteLocked reports whether this node is leaderless in its current term, and not busy. A busy node may
// be appending entries, so its log cannot be compared with a candidate's yet.
func (d *Detector) readyToVoteLocked(s Status) bool {
	return d.verdict.leaderless() && d.verdict.appliesTo(s) && !s.Busy
}

// electable reports whether this node is a voter, and could serve as the leader.
func (d *Detector) electable(s Status) bool {
	voter, _ := suffrage(s.Members, d.cfg.ID)
	return voter && !s.Abstains && s.Stalled < d.minStall()
}

// electionTimeLocked returns how long an election by the fastest quorum may take: two ping intervals plus
// electionSteps steps. For example, if a round trip and a write take 4 ms together, that is 2 × 50 ms + 5 × 4 ms =
// 120 ms. The second election in a row without a leader gets twice that time, the third three times, and so on.
func (d *Detector) electionTimeLocked(s Status) time.Duration {
	slowest := d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) {
		// The voter's write latency may date from a slow spell that is over, so assume that its disk is no
		// slower than this node's. If it is still slow, the voter reports that it is not ready, which delays the
		// next campaign anyway.
		delay := l.roundTrips.Last() + min(s.WriteLatency, l.report.WriteLatency)
		working := d.responsiveLocked(l) && l.report.Stalled < d.minStall()
		return delay, working
	})
	oneElection := 2*leaderlessPingInterval + electionSteps*slowest
	return min(d.cfg.Timeout, oneElection*time.Duration(max(1, d.termsWithoutLeader)))
}

// electingLocked reports whether the latest election may still produce a leader.
func (d *Detector) electingLocked(s Status) bool {
	return time.Since(d.electionAt) < d.electionTimeLocked(s)
}

// tryCampaign starts an election if the poll still allows it.
func (d *Detector) tryCampaign() {
	status := d.cfg.Node.Status()
	d.mu.Lock()
	poll := d.updatePollLocked(status)
	allowed := d.mayCampaignLocked(status, poll)
	laterTerm := d.tallyLocked(status).laterTerm
	d.mu.Unlock()

	started := false
	if allowed {
		started = d.cfg.Node.Campaign(laterTerm, func() bool {
			status = d.cfg.Node.Status()
			return d.confirmCampaign(status)
		})
	}

	d.mu.Lock()
	d.campaignStarting = false
	if !started {
		d.mu.Unlock()
		return
	}

	d.electionAt = time.Now()
	d.verdict.reason = "" // a node does not count as leaderless during its election
	d.ownCampaigns++
	d.mu.Unlock()

	wakeup.Signal(d.changed)
	d.cfg.Count(Campaigned)
	d.cfg.Logger.Info("a quorum has no working leader; starting an election", "previous_term", status.Term)
}

// confirmCampaign counts the votes again after raft has processed its pending requests, because one of them may
// have come from a new leader. It returns whether the campaign goes ahead. If so, d.campaignStarting makes
// this node's reports say that it is campaigning, so that the others hold back.
func (d *Detector) confirmCampaign(s Status) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.State == raft.Leader {
		d.campaignStarting = false
		return false
	}
	poll := d.updatePollLocked(s)
	d.campaignStarting = d.mayCampaignLocked(s, poll)
	return d.campaignStarting
}
