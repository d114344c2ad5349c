package raftnet

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// Health reports the latencies of this node and the other members.
type Health struct {
	// Progress is this node's, except that CommitLatency is always the leader's, and 0 without one.
	failover.Progress
	// Peers holds the other members, by raft ID.
	Peers map[string]failover.Peer
}

// monitor measures the health of this node and its peers, and connects raft to the failure detector.
// It is safe for concurrent use.
type monitor struct {
	*replica
	timings
	detector   *failover.Detector
	stores     timedStores
	commitWait commitWait
	quorumLost atomic.Pointer[chan struct{}] // see quorumLoop
}

func newMonitor(r *replica) *monitor {
	m := &monitor{replica: r}
	m.quorumLost.Store(new(make(chan struct{})))
	m.detector = failover.New(failover.Config{
		ID:         r.cfg.ID,
		Node:       m,
		Peers:      r.cfg.Peers,
		MinSilence: r.cfg.Tuning.MinSilence,
		Timeout:    r.cfg.Tuning.ElectionTimeout,
		Count:      r.cfg.Metrics.failoverEvent,
		Logger:     r.cfg.Logger.Named("failover"),
	})
	return m
}

func (m *monitor) health() Health {
	h := Health{Progress: m.progress(), Peers: m.detector.Peers()}
	if !m.Elected() {
		h.CommitLatency = h.Peers[m.Leader()].CommitLatency
	}
	return h
}

// progress returns how fast this node works. Stalled is the age of its oldest unfinished operation.
func (m *monitor) progress() failover.Progress {
	writing, _ := m.writes.running()
	applying, _ := m.applies.running()
	looping, _ := m.mainLoop.running()
	var committing time.Duration
	if committed := m.raft.CommitIndex(); m.Elected() && committed < m.raft.LastIndex() {
		committing = m.commitWait.at(m.Term(), committed)
	}
	return failover.Progress{
		Serving:       m.IsLeader(),
		WriteLatency:  max(m.writes.recent().Median(), writing),
		CommitLatency: m.commits.recent().Median(),
		Stalled:       max(writing, applying, looping, committing),
	}
}

// roundTimeout returns how long to wait for this node and the given members to store an entry. It
// allows for their distance, but expects their disks to be about as fast as a quorum's: a write that
// hangs must not extend the wait for itself.
func (m *monitor) roundTimeout(ids ...raft.ServerID) time.Duration {
	h := m.health()
	quorum := m.detector.QuorumLatency()
	slowest := h.CommitLatency
	for _, id := range ids {
		if p := h.Peers[string(id)]; p.Responsive {
			slowest = max(slowest, h.WriteLatency+p.RoundTrip+min(p.WriteLatency, quorum))
		}
	}
	return min(time.Second+3*slowest, 2*m.cfg.Tuning.ElectionTimeout)
}

// handoverSteps is the number of writes that a successor makes before it asks for votes: the last
// entry, its term, and two for its own vote.
const handoverSteps = 4

// handoverTimeout returns how long a leader may hold back requests in order to step down. The
// followers do not see that as a stall, so nothing else ends it. It follows the fastest quorum,
// because the leader or its successor may be the faulty node.
func (m *monitor) handoverTimeout() time.Duration {
	return min(time.Second+handoverSteps*m.detector.QuorumLatency(), 2*m.cfg.Tuning.ElectionTimeout)
}

const mainLoopInterval = 200 * time.Millisecond

// watchMainLoop measures how long raft's main loop takes to process a request.
func (m *monitor) watchMainLoop() {
	m.repeat(mainLoopInterval, func() {
		m.mainLoop.start()
		defer m.mainLoop.stop()
		m.raft.PingMainLoop()
	})
}

// recovered reports whether a peer has responded to a ping sent after failedAt.
func (m *monitor) recovered(id raft.ServerID, failedAt time.Time) bool {
	p := m.detector.Peers()[string(id)]
	// A stalled peer responds to pings, but would let the next request time out as well.
	return p.PingedAt.After(failedAt) && p.Stalled < time.Since(failedAt)
}

// Status implements [failover.Node].
func (m *monitor) Status() failover.Status {
	_, writing := m.writes.running()
	looping, _ := m.mainLoop.running()
	return failover.Status{
		Term:     m.Term(),
		State:    m.raft.State(),
		Leader:   m.Leader(),
		Members:  m.raft.GetConfiguration().Configuration().Servers,
		Abstains: m.abstains(),
		Busy:     writing || looping >= m.cfg.Tuning.MinSilence,
		Progress: m.progress(),
	}
}

// ProbeDisk implements [failover.Node].
func (m *monitor) ProbeDisk() error {
	if m.cfg.Abstain() { // the probe would succeed in the reserved space, but entries would not
		return errors.New("disk is full")
	}
	return m.stores.SetUint64([]byte("DiskProbe"), uint64(m.writes.recent().Count()))
}

// Campaign implements [failover.Node].
func (m *monitor) Campaign(after uint64, allowed func() bool) bool {
	return m.raft.Campaign(after, allowed)
}

// LastEntry implements [failover.Node].
func (m *monitor) LastEntry() (term, index uint64) { return m.raft.LastEntry() }

const quorumPoll = 200 * time.Millisecond

// quorumLoop tells waiters when this leader has lost its quorum. It closes the channel in quorumLost when
// no quorum responds to pings, and replaces it with an open one when that is over.
//
// A partitioned leader does not step down before the election timeout, because its links may only have
// become slow. But it may have a successor, and its waiters should look for that.
func (m *monitor) quorumLoop() {
	wasLost := false
	m.repeat(quorumPoll, func() {
		lost := m.Elected() && !m.quorumResponds()
		switch {
		case lost && !wasLost:
			close(*m.quorumLost.Load())
		case !lost && wasLost:
			m.quorumLost.Store(new(make(chan struct{})))
		}
		wasLost = lost
	})
}

func (m *monitor) quorumResponds() bool {
	voters := m.voters()
	peers := m.detector.Peers()
	responding := 0
	for _, id := range voters {
		// This node is not among its peers. It gets the zero value, which has no silence, and so counts.
		if p := peers[string(id)]; p.Responsive || p.Silence < m.cfg.Tuning.MinSilence {
			responding++
		}
	}
	return responding > len(voters)/2
}

func (m *monitor) noQuorum() error {
	return fmt.Errorf("node %q has lost contact with a quorum: %w", peer.NodeName(m.cfg.ID), lease.ErrUnavailable)
}

// commitWait measures how long a leader with pending entries stays at one commit index. The failure
// detector's polling sets its resolution. It is safe for concurrent use.
type commitWait struct {
	mu          sync.Mutex
	term, index uint64
	since       time.Time
}

// at returns the time since it was first called with these values.
func (w *commitWait) at(term, index uint64) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if term != w.term || index != w.index {
		w.term = term
		w.index = index
		w.since = time.Now()
	}
	return time.Since(w.since)
}
