package raftnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// transferPoll is how often the progress of a transfer is checked.
const transferPoll = 2 * time.Millisecond

// successorLag is how many entries a voter may lack, and still be chosen as the successor for its priority. One
// request usually carries that many.
const successorLag = 64

// errMayBeElected means that a transfer timed out but may still complete, because TimeoutNow cannot
// be revoked.
var errMayBeElected = errors.New("was sent a request to campaign and may still be elected")

// leaderTransfer moves the leadership to another voter: on request, at shutdown, because this
// node's disk is slow, or because the voter has a higher priority.
//
// A transfer has three steps:
//
//  1. Pause the proposer, which turns queued requests into log entries, and wait for the entries in flight. The log
//     then stops growing.
//  2. Wait until the voter has the whole log.
//  3. Send it raft's TimeoutNow request, which makes it start an election. This node steps down when it sees
//     the new term.
//
// raft's own transfer is not used: if interrupted, it can leave a leader that rejects every entry (RW26).
type leaderTransfer struct {
	*replica
	monitor  *monitor // knows which peers respond, and derives timeouts from measured latencies
	proposer *proposer
	changing chan struct{} // a semaphore that excludes membership changes; see yieldTo in slowleader.go
	// requests are the TimeoutNow calls in progress. One to a silent voter lasts until it times out,
	// or raft is closed.
	requests backgroundCalls
	failures failedTransfers
}

// failedTransfers remembers the voters that have failed to take over within the last transferBackoff, so that a
// slow leader does not choose them again. It is safe for concurrent use.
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

// transferTo transfers leadership to the voter id, and returns once this node has stepped down. It fails if id is "",
// which bestFollower returns if it finds no voter.
//
// Client requests queue up meanwhile. They fail as unavailable when the leader changes, or are proposed if the transfer
// fails.
//
// The errors wrap neither [lease.ErrUnavailable] nor [lease.ErrOutcomeUnknown]. The caller adds the one that is true of
// its own request.
func (t *leaderTransfer) transferTo(ctx context.Context, id raft.ServerID) error {
	if id == "" {
		return errors.New("no other voter can take over leadership")
	}
	err := t.runSteps(ctx, id)
	if err != nil {
		t.failures.record(string(id))
	}
	return err
}

// runSteps takes the three steps of a transfer to the voter id.
func (t *leaderTransfer) runSteps(ctx context.Context, id raft.ServerID) error {
	name := peer.NodeName(string(id))
	t.proposer.pause()
	defer t.proposer.resume()
	if finished := t.finishEntries(ctx); !finished {
		return fmt.Errorf("cannot transfer leadership to %q: pending entries did not commit in time", name)
	}

	ctx, cancel := context.WithTimeout(ctx, t.monitor.handoverTimeout())
	defer cancel()
	caughtUpOrDeposed := func() bool { return t.hasWholeLog(id) || t.isDeposed() }
	if err := t.awaitVoter(ctx, id, caughtUpOrDeposed); err != nil {
		return fmt.Errorf("cannot transfer leadership to %q: it did not catch up (%w)", name, err)
	}
	if t.isDeposed() {
		// Another node may lead by now, and a further election would depose it.
		return fmt.Errorf("lost leadership before the transfer to %q", name)
	}

	err := t.requestCampaign(ctx, id)
	if errors.Is(err, errCallsClosed) { // this node is closing, and has sent nothing
		return fmt.Errorf("cannot transfer leadership to %q: %w", name, err)
	}
	if err != nil {
		return fmt.Errorf("%q %w (%w)", name, errMayBeElected, err)
	}
	t.cfg.Logger.Info("transferred leadership", "to", name)
	return nil
}

func (t *leaderTransfer) hasWholeLog(id raft.ServerID) bool {
	return t.matched(id) >= t.raft.LastIndex()
}

func (t *leaderTransfer) isDeposed() bool { return !t.Elected() }

// finishEntries waits until the entries in flight have ended or this node is deposed. It returns false if that
// takes too long.
//
// The timeout grows with this node's own write latency. That cannot cause a long outage: if the entries are
// stuck, the followers notice, and elect another leader.
func (t *leaderTransfer) finishEntries(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, t.monitor.roundTimeout(t.voters()...))
	defer cancel()
	return t.pollUntil(ctx, transferPoll, func() bool {
		_, writing := t.monitor.writes.running() // not every entry comes from the proposer
		finished := t.proposer.idle() && !writing
		return finished || t.isDeposed()
	})
}

// requestCampaign sends TimeoutNow to a voter, and waits until this node has stepped down.
func (t *leaderTransfer) requestCampaign(ctx context.Context, id raft.ServerID) error {
	transport := t.cfg.Transport
	request := &raft.TimeoutNowRequest{
		ProtocolVersion: raft.ProtocolVersionMax,
		ID:              []byte(t.cfg.ID),
		Addr:            transport.EncodePeer(raft.ServerID(t.cfg.ID), transport.LocalAddr()),
	}
	result := make(chan error, 1)
	err := t.requests.start(func() {
		result <- transport.TimeoutNow(id, raft.ServerAddress(id), request, &raft.TimeoutNowResponse{})
	})
	if err != nil {
		return err
	}

	requestEnded := func() bool { return len(result) > 0 }
	if err := t.awaitVoter(ctx, id, requestEnded); err != nil {
		return err
	}
	if err := <-result; err != nil {
		return err
	}
	return t.awaitVoter(ctx, id, t.isDeposed)
}

// awaitVoter waits until done holds. It fails if ctx ends, or if the voter stops responding to pings.
func (t *leaderTransfer) awaitVoter(ctx context.Context, id raft.ServerID, done func() bool) error {
	began := time.Now()
	for !done() {
		// A voter that has just started counts as unresponsive until its next ping, so give it some time first.
		hadTimeToRespond := time.Since(began) >= t.cfg.Tuning.MinSilence
		if hadTimeToRespond && !t.monitor.detector.Peers()[string(id)].Responsive {
			return errors.New("no response to pings")
		}
		select {
		case <-ctx.Done():
			return errors.New("timed out")
		case <-t.ctx.Done():
			return errors.New("timed out")
		case <-wakeup.Next(transferPoll):
		}
	}
	return nil
}

// resign transfers the leadership if this node is the leader and not the only
// member.
func (t *leaderTransfer) resign() {
	if t.raft.State() != raft.Leader || len(t.Members()) == 1 {
		return
	}
	if err := t.transferTo(t.ctx, t.bestFollower()); err != nil {
		t.cfg.Logger.Warn("leadership transfer failed; the remaining nodes need a quorum to elect a leader", "error", err)
	}
}

// bestFollower returns the voter with the most complete log among those that could lead, or "" if there is none.
// A voter with a higher priority comes first if it is about as good, which saves a second transfer.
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

	fastest := t.fastestFollowerWrite()
	for _, id := range t.voters() {
		p := peers[string(id)]
		keepsUp := t.matched(id)+successorLag >= highest && !clearlySlower(p.WriteLatency, fastest)
		couldLead := p.Responsive && p.Electable && !p.NoQuorum && !t.failures.isRecent(string(id))
		if couldLead && keepsUp && p.Priority > peers[string(best)].Priority {
			best = id
		}
	}
	return best
}
