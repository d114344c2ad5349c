package failover

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/wakeup"
	"github.com/leasenode/leasenode/raftnet/peer"

	"github.com/hashicorp/raft"
)

// pollPeers queries the other voters until a majority of all, this node included, agrees that s
// is gone. rank is the number of better candidates among those that agree.
func (d *Detector) pollPeers(ctx context.Context, s LeaderOfTerm) (rank int, agreed bool) {
	for began := time.Now(); ; sleepFor(ctx, pollInterval) {
		voters := d.cfg.Node.Voters()
		rank, agree := d.pollOnce(ctx, s, voters)
		if agree > len(voters)/2 {
			return rank, true
		}
		if ctx.Err() != nil || time.Since(began) > pollTimeout || d.cfg.Peers.Connected(s.ID) {
			return 0, false
		}
	}
}

// candidateRank orders the candidates: by the last entry of their logs, as votes do, then by id.
type candidateRank struct {
	id        string
	lastTerm  uint64
	lastIndex uint64
}

func (r candidateRank) better(than candidateRank) bool {
	order := cmp.Or(cmp.Compare(than.lastTerm, r.lastTerm), cmp.Compare(than.lastIndex, r.lastIndex), cmp.Compare(r.id, than.id))
	return order < 0
}

// pollOnce queries all other voters once. When a majority agrees, it waits only queryGrace for
// the other answers, so that a stopped node does not delay the election.
func (d *Detector) pollOnce(ctx context.Context, s LeaderOfTerm, voters []raft.ServerID) (rank, agree int) {
	ctx, cancel := context.WithCancel(ctx)
	type answer struct {
		id string
		peer.LeaderReport
	}
	answers := make(chan answer, len(voters))
	var queries sync.WaitGroup
	defer func() { cancel(); queries.Wait() }()
	waiting := 0
	for _, id := range voters {
		if string(id) == d.cfg.ID || string(id) == s.ID {
			continue
		}
		waiting++
		queries.Go(func() {
			report, err := d.query(ctx, string(id), s, queryTimeout)
			if err != nil {
				report = peer.LeaderReport{Liveness: peer.Unclear}
			}
			answers <- answer{string(id), report}
		})
	}
	var enough <-chan time.Time
	agree = 1
	own := d.ownRank()
	for ; waiting > 0; waiting-- {
		if agree > len(voters)/2 && enough == nil {
			enough = time.After(queryGrace)
		}
		select {
		case a := <-answers:
			if a.Liveness != peer.Gone {
				continue
			}
			agree++
			if a.Electable && (candidateRank{a.id, a.LastTerm, a.LastIndex}).better(own) {
				rank++
			}
		case <-enough:
			return rank, agree
		}
	}
	return rank, agree
}

// report answers a peer's query.
func (d *Detector) report(ctx context.Context, q peer.LeaderQuery) peer.LeaderReport {
	n := d.cfg.Node
	if q.Leader == d.cfg.ID {
		if n.State() == raft.Leader {
			return peer.LeaderReport{Liveness: peer.Alive}
		}
		return peer.LeaderReport{Liveness: peer.Gone}
	}
	liveness := peer.Unclear
	switch {
	case n.Term() > q.Term: // the query is outdated
	case d.cfg.Peers.Connected(q.Leader):
		liveness = peer.Alive
	default:
		liveness = d.probe(ctx, LeaderOfTerm{ID: q.Leader, Term: q.Term})
	}
	if liveness == peer.Gone {
		wakeup.Signal(d.suspectSoon)
	}
	own := d.ownRank()
	return peer.LeaderReport{Liveness: liveness, LastTerm: own.lastTerm, LastIndex: own.lastIndex, Electable: d.votes() && !d.cfg.Abstain()}
}

func (d *Detector) ownRank() candidateRank {
	term, index := d.cfg.Node.LastEntry()
	return candidateRank{id: d.cfg.ID, lastTerm: term, lastIndex: index}
}
