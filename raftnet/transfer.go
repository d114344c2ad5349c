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

// errMayBeElected means that a transfer timed out but may still complete, because TimeoutNow cannot
// be revoked.
var errMayBeElected = errors.New("was sent a request to campaign and may still be elected")

// transferTo transfers leadership to a voter and returns once this node has stepped down. Proposals
// are paused so that the voter can catch up. Queued requests fail as unavailable when the leader
// changes, or are proposed if it does not change within roundTimeout. raft's own transfer is not
// used: if interrupted, it can leave a leader that rejects every entry (RW26).
//
// The errors carry no code, because their meaning depends on the caller's request.
func (n *Node) transferTo(ctx context.Context, id raft.ServerID) error {
	if id == "" {
		return errors.New("no other voter can take over leadership")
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
		return fmt.Errorf("cannot transfer leadership to %q: it did not catch up in time", name)
	}
	if n.raft.State() != raft.Leader {
		return fmt.Errorf("lost leadership before the transfer to %q", name) // TimeoutNow would depose the successor
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.cfg.ID), Addr: n.cfg.Transport.EncodePeer(raft.ServerID(n.cfg.ID), n.cfg.Transport.LocalAddr())}
	if err := n.await(ctx, futureFunc(func() error {
		return n.cfg.Transport.TimeoutNow(id, raft.ServerAddress(id), &raft.TimeoutNowRequest{RPCHeader: header}, &raft.TimeoutNowResponse{})
	})); err != nil {
		return fmt.Errorf("%q %w (%w)", name, errMayBeElected, err)
	}
	if !n.pollUntil(ctx, transferPoll, func() bool { return n.raft.State() != raft.Leader }) {
		return fmt.Errorf("%q %w", name, errMayBeElected)
	}
	n.cfg.Logger.Info("transferred leadership", "to", name)
	return nil
}

// futureFunc adapts a blocking call to raft.Future.
type futureFunc func() error

func (f futureFunc) Error() error { return f() }

// pollUntil returns true as soon as condition holds, and false if ctx is done first.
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
