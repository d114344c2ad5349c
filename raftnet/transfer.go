package raftnet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// transferPoll is how often the progress of a transfer is checked.
const transferPoll = 2 * time.Millisecond

// errMayBeElected says that a transfer has not ended in time, and can still take place: the
// request to stand for election cannot be taken back.
var errMayBeElected = errors.New("was told to stand for election, and may still be elected")

// transferTo transfers the leadership to a voter, and returns when this node is no longer the
// leader. No entry is proposed meanwhile, so that the voter's log can become complete. Queued
// requests fail as not done when the leader changes. If it does not change within
// roundTimeout, this node proposes them. raft's own transfer is not used: if
// it is interrupted, it can leave a leader that refuses every entry.
//
// Its errors have no code: what they mean for a request depends on the request.
func (n *Node) transferTo(ctx context.Context, id raft.ServerID) error {
	if id == "" {
		return errors.New("no other voter can take over the leadership")
	}
	name := peer.NodeName(string(id))
	ctx, cancel := context.WithTimeout(ctx, n.roundTimeout(id))
	defer cancel()
	n.paused.Store(true)
	defer func() {
		n.paused.Store(false)
		wakeup.Signal(n.leadershipChanged)
	}()
	if !n.pollUntil(ctx, transferPoll, func() bool {
		return n.inFlight.Load() == 0 && n.matched(id) >= n.raft.LastIndex() || n.raft.State() != raft.Leader
	}) {
		return fmt.Errorf("the leadership was not transferred to %q: it does not catch up", name)
	}
	if n.raft.State() != raft.Leader {
		return fmt.Errorf("the leadership was lost before the transfer to %q", name) // TimeoutNow would depose the successor
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.cfg.ID), Addr: n.acks.EncodePeer(raft.ServerID(n.cfg.ID), n.acks.LocalAddr())}
	if err := n.acks.TimeoutNow(id, raft.ServerAddress(id), &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{}); err != nil {
		return fmt.Errorf("%q %w (%w)", name, errMayBeElected, err)
	}
	if !n.pollUntil(ctx, transferPoll, func() bool { return n.raft.State() != raft.Leader }) {
		return fmt.Errorf("%q %w", name, errMayBeElected)
	}
	n.cfg.Logger.Info("transferred leadership", "to", name)
	return nil
}

// pollUntil returns true as soon as condition holds, and false if ctx ends first.
func (n *Node) pollUntil(ctx context.Context, interval time.Duration, condition func() bool) bool {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for !condition() {
		select {
		case <-ctx.Done():
			return false
		case <-n.ctx.Done():
			return false
		case <-ticker.C:
		}
	}
	return true
}
