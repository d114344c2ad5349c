package raftnet

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

const quorumPoll = 200 * time.Millisecond

// quorumLoop keeps n.quorumLost closed while no quorum responds to pings. A partitioned leader does not
// step down before the election timeout, because its links may only have become slow. But it may
// have a successor, and its waiters should look for that.
func (n *Node) quorumLoop() {
	lost := false
	n.pollUntil(n.ctx, quorumPoll, func() bool {
		switch now := n.Elected() && !n.quorumResponds(); {
		case now == lost:
			return false
		case now:
			close(*n.quorumLost.Load())
		default:
			n.quorumLost.Store(new(make(chan struct{})))
		}
		lost = !lost
		return false
	})
}

func (n *Node) quorumResponds() bool {
	voters, peers, responding := n.voters(), n.detector.Peers(), 0
	for _, id := range voters {
		if p := peers[string(id)]; p.Responsive || p.Silence < n.cfg.Tuning.MinSilence { // includes this node
			responding++
		}
	}
	return responding > len(voters)/2
}

func (n *Node) noQuorum() error {
	return fmt.Errorf("node %q has lost contact with a quorum: %w", peer.NodeName(n.cfg.ID), lease.ErrUnavailable)
}
