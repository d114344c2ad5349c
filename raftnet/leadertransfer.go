package raftnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// transferPoll is how often the progress of a transfer is checked.
const transferPoll = 2 * time.Millisecond

// errMayBeElected means that a transfer timed out but may still complete, because TimeoutNow cannot
// be revoked.
var errMayBeElected = errors.New("was sent a request to campaign and may still be elected")

// leaderTransfer moves the leadership to another voter: on request, at shutdown, or because this
// node's disk is slow.
type leaderTransfer struct {
	*replica
	monitor  *monitor
	proposer *proposer
	changing chan struct{} // shared with [membership]
	// requests are the TimeoutNow calls in progress. One to a silent voter lasts until it times out,
	// or raft is closed.
	requests backgroundCalls
	failures failedTransfers
}

// failedTransfers remembers the voters that have failed to take over, whoever asked for the transfer.
// It is safe for concurrent use.
type failedTransfers struct {
	mu sync.Mutex
	at map[string]time.Time
}

func (f *failedTransfers) record(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.at == nil {
		f.at = map[string]time.Time{}
	}
	maps.DeleteFunc(f.at, func(_ string, at time.Time) bool { return time.Since(at) >= transferBackoff })
	f.at[id] = time.Now()
}

func (f *failedTransfers) isRecent(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Since(f.at[id]) < transferBackoff
}

// transferTo transfers leadership to a voter and returns once this node has stepped down. Proposals
// are paused so that the voter can catch up. Queued requests fail as unavailable when the leader
// changes, or are proposed if the transfer fails. raft's own transfer is not
// used: if interrupted, it can leave a leader that rejects every entry (RW26).
//
// The errors carry no code, because their meaning depends on the caller's request.
func (t *leaderTransfer) transferTo(ctx context.Context, id raft.ServerID) (err error) {
	if id == "" {
		return errors.New("no other voter can take over leadership")
	}
	defer func() {
		if err != nil {
			t.failures.record(string(id))
		}
	}()

	name := peer.NodeName(string(id))
	t.proposer.pause()
	defer t.proposer.resume()
	if finished := t.finishEntries(ctx); !finished {
		return fmt.Errorf("cannot transfer leadership to %q: pending entries did not commit in time", name)
	}

	ctx, cancel := context.WithTimeout(ctx, t.monitor.handoverTimeout())
	defer cancel()
	caughtUpOrDeposed := func() bool { return t.matched(id) >= t.raft.LastIndex() || !t.Elected() }
	if err := t.awaitVoter(ctx, id, caughtUpOrDeposed); err != nil {
		return fmt.Errorf("cannot transfer leadership to %q: it did not catch up (%w)", name, err)
	}
	if !t.Elected() {
		// TimeoutNow would depose the successor.
		return fmt.Errorf("lost leadership before the transfer to %q", name)
	}

	err = t.requestCampaign(ctx, id)
	if errors.Is(err, errCallsClosed) {
		return fmt.Errorf("cannot transfer leadership to %q: %w", name, err)
	}
	if err != nil {
		return fmt.Errorf("%q %w (%w)", name, errMayBeElected, err)
	}
	t.cfg.Logger.Info("transferred leadership", "to", name)
	return nil
}

// finishEntries waits for the entries in flight, and reports whether they have ended. It can allow for
// this node's own speed, because the followers replace a leader whose entries stall.
func (t *leaderTransfer) finishEntries(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, t.monitor.roundTimeout(t.voters()...))
	defer cancel()
	return t.pollUntil(ctx, transferPoll, func() bool {
		_, writing := t.monitor.writes.running() // not every entry comes from the proposer
		return t.proposer.idle() && !writing || !t.Elected()
	})
}

// requestCampaign sends TimeoutNow to a voter, and waits until this node has stepped down.
func (t *leaderTransfer) requestCampaign(ctx context.Context, id raft.ServerID) error {
	transport := t.cfg.Transport
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(t.cfg.ID),
		Addr:            transport.EncodePeer(raft.ServerID(t.cfg.ID), transport.LocalAddr()),
	}}
	result := make(chan error, 1)
	err := t.requests.start(func() {
		result <- transport.TimeoutNow(id, raft.ServerAddress(id), request, &raft.TimeoutNowResponse{})
	})
	if err != nil {
		return err
	}

	if err := t.awaitVoter(ctx, id, func() bool { return len(result) > 0 }); err != nil {
		return err
	}
	if err := <-result; err != nil {
		return err
	}
	return t.awaitVoter(ctx, id, func() bool { return !t.Elected() })
}

// awaitVoter waits until done holds. It fails if ctx ends, or if the voter stops responding to pings.
func (t *leaderTransfer) awaitVoter(ctx context.Context, id raft.ServerID, done func() bool) error {
	began := time.Now()
	silent := func() bool {
		// A voter that has just started counts as unresponsive until its next ping.
		return time.Since(began) >= t.cfg.Tuning.MinSilence && !t.monitor.detector.Peers()[string(id)].Responsive
	}
	err := errors.New("timed out")
	t.pollUntil(ctx, transferPoll, func() bool {
		switch {
		case done():
			err = nil
		case silent():
			err = errors.New("no response to pings")
		default:
			return false
		}
		return true
	})
	return err
}

// resign transfers the leadership if this node is the leader and not the only
// member.
func (t *leaderTransfer) resign() {
	if t.raft.State() != raft.Leader || len(t.Members()) == 1 {
		return
	}
	if err := t.transferTo(t.ctx, t.bestFollower()); err != nil {
		t.cfg.Logger.Warn("leadership transfer failed; the remaining nodes will hold an election", "error", err)
	}
}

// bestFollower returns the voter with the most complete log among those that could lead, or "" if there is none.
func (t *leaderTransfer) bestFollower() raft.ServerID {
	var best raft.ServerID
	highest := uint64(0)
	peers := t.monitor.detector.Peers()
	for _, id := range t.voters() {
		p := peers[string(id)]
		if matched := t.matched(id); p.Responsive && p.Electable && matched >= highest {
			best, highest = id, matched
		}
	}
	return best
}
