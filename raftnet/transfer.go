package raftnet

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/peer"
)

// transferPoll is how often the progress of a transfer is checked.
const transferPoll = 2 * time.Millisecond

// transferTo transfers the leadership to a voter, and returns when this node is no longer the
// leader. No entry is proposed meanwhile, so that the voter's log can become complete. Queued
// requests fail as not done when the leader changes. If it does not change within an election
// timeout, this node proposes them. raft's own transfer is used only when the node stops: if
// it is interrupted, it can leave a leader that refuses every entry.
func (n *Node) transferTo(ctx context.Context, id raft.ServerID) error {
	failed := func(why string) error {
		return fmt.Errorf("the leadership was not transferred to %q: %s: %w", peer.NodeName(string(id)), why, lease.ErrUnavailable)
	}
	if id == "" {
		return fmt.Errorf("no other voter can take over the leadership: %w", lease.ErrUnavailable)
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Tuning.Heartbeat)
	defer cancel()
	n.paused.Store(true)
	defer func() {
		n.paused.Store(false)
		wakeup.Signal(n.leadershipChanged)
	}()
	if !n.pollUntil(ctx, transferPoll, func() bool {
		return n.inFlight.Load() == 0 && n.matched(id) >= n.raft.LastIndex() || n.raft.State() != raft.Leader
	}) {
		return failed("it does not catch up")
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.cfg.ID), Addr: n.acks.EncodePeer(raft.ServerID(n.cfg.ID), n.acks.LocalAddr())}
	if err := n.acks.TimeoutNow(id, raft.ServerAddress(id), &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{}); err != nil {
		return failed(err.Error())
	}
	if !n.pollUntil(ctx, transferPoll, func() bool { return n.raft.State() != raft.Leader }) {
		return failed("it was not elected")
	}
	n.cfg.Logger.Info("transferred leadership", "to", peer.NodeName(string(id)))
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
