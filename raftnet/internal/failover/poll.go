package failover

import (
	"cmp"
	"math/bits"
	"time"
)

// A node is "leaderless" if it sees no working leader. Before such a node starts an election, it "polls" the other
// voters: it reads their latest responses to its pings, the "reports", and counts those that are leaderless too and
// would vote for it. So a node whose own connection has failed cannot depose a leader that works for the others.
//
// Throughout, s is this node's status, and l is the link to another member, with that member's report in l.report.

// slowWrite is the log write latency from which a disk counts as slow, which makes its node a worse candidate.
const slowWrite = 50 * time.Millisecond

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

// stance is what the latest report of a voter means for a campaign by this node.
type stance uint8

const (
	voterSilent     stance = iota // it does not respond to pings, so its report is out of date
	voterTakingOver               // it leads or campaigns
	voterUndecided                // it is not known to be leaderless
	voterLeaderless               // it is ready to vote
)

// stanceLocked classifies the voter of l.
func (d *Detector) stanceLocked(s Status, l *link) stance {
	r := l.report
	claimsLeadership := r.Electable && r.Term >= s.Term && (r.IsLeader || r.Campaigning)
	pingedTooEarly := l.sentAt.Before(d.verdict.leaderlessAt) // before this node became leaderless
	switch {
	case !d.responsiveLocked(l):
		return voterSilent
	case claimsLeadership:
		wouldCountAsFailedLeader := l.silence() >= d.thresholdLocked(s, d.cfg.MinSilence)
		if wouldCountAsFailedLeader {
			return voterSilent
		}
		return voterTakingOver
	case !r.Leaderless || pingedTooEarly:
		return voterUndecided
	default:
		return voterLeaderless
	}
}

// tallyLocked evaluates the responses to the pings that were sent since this node became leaderless.
func (d *Detector) tallyLocked(s Status) tally {
	t := tally{voters: 1, votes: 1} // this node
	lastTerm, lastIndex := d.cfg.Node.LastEntry()
	for _, l := range d.links {
		if voter, _ := suffrage(s.Members, l.id); !voter {
			continue
		}
		t.voters++
		switch d.stanceLocked(s, l) {
		case voterSilent:
		case voterTakingOver:
			t.hasSuccessor = true
		case voterUndecided:
			t.undecided++
		case voterLeaderless:
			logOrder := cmp.Or(cmp.Compare(l.report.LastTerm, lastTerm), cmp.Compare(l.report.LastIndex, lastIndex))
			d.countLeaderlessLocked(&t, s, l, logOrder)
		}
	}
	return t
}

// countLeaderlessLocked adds the leaderless voter of l to t. logOrder is positive if the voter's log is more recent
// than this node's, and negative if it is older.
func (d *Detector) countLeaderlessLocked(t *tally, s Status, l *link, logOrder int) {
	if l.report.Term > s.Term {
		t.laterTerm = max(t.laterTerm, l.report.Term)
	}
	wouldVote := logOrder <= 0 // by raft's rule, a voter rejects a candidate whose log is behind its own
	if wouldVote {
		t.votes++
	}
	if l.report.Electable && d.isBetterCandidateLocked(s, l, logOrder) {
		t.betterCandidates++
	}
}

// isBetterCandidateLocked reports whether the voter of l should campaign before this node. The better candidate has, in
// order of importance:
//
//  1. Fewer recent campaigns, so that a node that responds to pings but cannot lead does not try again and again.
//  2. The more recent log.
//  3. The faster disk.
//  4. The lower ID.
func (d *Detector) isBetterCandidateLocked(s Status, l *link, logOrder int) bool {
	r := l.report
	switch {
	case r.Attempts != d.candidacy.attempts:
		return r.Attempts < d.candidacy.attempts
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
