package failover

import (
	"cmp"
	"math/bits"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// pollGrace is how long a candidate waits for the remaining voters once a quorum agrees.
	pollGrace = 20 * time.Millisecond
	// electionSteps is the maximum number of sequential writes, or round trips, in an election.
	electionSteps = 5
	// slowWrite is the log write latency from which a disk counts as slow. Such a node is a worse
	// candidate, and as a leader the timing of its writes matters more than the cost of an entry.
	slowWrite = 50 * time.Millisecond
)

// tally is the result of a poll. It counts voters, including this node.
type tally struct {
	voters int
	// votes are leaderless, and would vote for this node.
	votes int
	// better are leaderless, and better candidates: by their attempts, then logs, disks and IDs.
	better int
	// undecided have not failed, but are not known to be leaderless.
	undecided int
	// successor means that another node has taken over, or is doing so.
	successor bool
	// laterTerm is the highest term of a leaderless voter, if that is above this node's, and otherwise 0. Such
	// a voter rejects a candidate that does not overtake it, and stays ahead if its own elections keep failing.
	laterTerm uint64
}

// tallyLocked evaluates the responses to the pings that were sent since this node became leaderless.
func (d *Detector) tallyLocked(s Status) tally {
	t := tally{voters: 1, votes: 1}
	lastTerm, lastIndex := d.cfg.Node.LastEntry()
	for _, l := range d.links {
		if voter, _ := suffrage(s.Members, l.id); !voter {
			continue
		}
		t.voters++
		switch r := l.report; {
		case !d.responsiveLocked(l):
		case r.Electable && r.Term >= s.Term && (r.IsLeader || r.Campaigning):
			t.successor = t.successor || l.silence() < d.thresholdLocked(s, d.cfg.MinSilence)
		case !r.Leaderless || l.sentAt.Before(d.verdict.leaderlessAt):
			t.undecided++
		default:
			if r.Term > s.Term {
				t.laterTerm = max(t.laterTerm, r.Term)
			}
			ahead := cmp.Or(cmp.Compare(r.LastTerm, lastTerm), cmp.Compare(r.LastIndex, lastIndex))
			if ahead <= 0 {
				t.votes++
			}
			if r.Electable && cmp.Or(d.attempts-r.Attempts, ahead, diskRank(s.Progress)-diskRank(r.Progress), cmp.Compare(d.cfg.ID, l.id)) > 0 {
				t.better++
			}
		}
	}
	return t
}

// diskRank is higher for a slower disk. It is coarse, so that all healthy disks are equal.
func diskRank(p Progress) int { return bits.Len64(uint64(p.WriteLatency / slowWrite)) }

// mayCampaignLocked reports whether a quorum would vote for this node, and better candidates have had
// their turn.
func (d *Detector) mayCampaignLocked(s Status) bool {
	var t tally
	if d.readyToVoteLocked(s) && d.electable(s) {
		t = d.tallyLocked(s)
	}
	if t.successor || t.votes <= t.voters/2 {
		d.agreedAt = time.Time{}
		return false
	}
	if d.agreedAt.IsZero() {
		d.agreedAt = time.Now()
	}
	wait := time.Duration(t.better) * d.electionTimeLocked(s)
	if t.undecided > 0 {
		wait += pollGrace + d.quorumRoundTripLocked(s)
	}
	return time.Since(d.agreedAt) >= wait
}

// readyToVoteLocked reports whether this node is leaderless, with a log that is not about to grow.
func (d *Detector) readyToVoteLocked(s Status) bool {
	return d.verdict.leaderless() && d.verdict.about(s) && !s.Busy
}

func (d *Detector) electable(s Status) bool {
	voter, _ := suffrage(s.Members, d.cfg.ID)
	return voter && !s.Abstains && s.Stalled < d.minStall()
}

// electionTimeLocked returns how long an election by the fastest quorum may take. It grows with each
// one that fails.
func (d *Detector) electionTimeLocked(s Status) time.Duration {
	slowest := d.quorumDelayLocked(s, func(l *link) (time.Duration, bool) {
		// One node's slow writes may be over. If they are not, it is busy, and holds up the next poll.
		return l.roundTrips.Last() + min(s.WriteLatency, l.report.WriteLatency), d.responsiveLocked(l) && l.report.Stalled < d.minStall()
	})
	return min(d.cfg.Timeout, (2*pingInterval+electionSteps*slowest)*time.Duration(max(1, d.elections)))
}

// electingLocked reports whether the latest election may still produce a leader.
func (d *Detector) electingLocked(s Status) bool {
	return time.Since(d.electionAt) < d.electionTimeLocked(s)
}

func (d *Detector) tryCampaign() {
	status := d.cfg.Node.Status()
	d.mu.Lock()
	allowed := d.mayCampaignLocked(status)
	laterTerm := d.tallyLocked(status).laterTerm
	d.mu.Unlock()
	started := allowed && d.cfg.Node.Campaign(laterTerm, func() bool {
		status = d.cfg.Node.Status()
		d.mu.Lock()
		defer d.mu.Unlock()
		d.starting = status.State != raft.Leader && d.mayCampaignLocked(status)
		return d.starting
	})
	d.mu.Lock()
	d.starting = false
	if !started {
		d.mu.Unlock()
		return
	}
	d.electionAt = time.Now()
	d.verdict.reason = ""
	d.attempts++
	d.mu.Unlock()
	wakeup.Signal(d.changed)
	d.cfg.Count(Campaigned)
	d.cfg.Logger.Info("a quorum has no working leader; starting an election", "previous_term", status.Term)
}
