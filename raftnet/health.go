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

// This file tells how well the node and its peers work. It has two sources: stopwatches around this node's own
// operations (timings.go), and the failure detector, which pings the peers. The results go into the node's
// health report, its responses to pings, and timeouts that adapt to a slow cluster.

// Health reports the latencies of this node and the other members.
type Health struct {
	// Progress describes this node. The exception is CommitLatency, which only a leader can measure: a follower
	// reports its leader's value, or 0 if it has no leader.
	failover.Progress
	// Peers holds the other members, by raft ID.
	Peers map[string]failover.Peer
}

// monitor measures the health of this node and its peers, and connects raft to the failure detector.
// It is safe for concurrent use.
type monitor struct {
	*replica
	timings    // the stopwatches m.writes, m.applies, m.mainLoop and m.commits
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
		Priority:   r.cfg.Priority,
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
	// Each of these four is the age of the operation in progress, or 0 if there is none.
	writing, _ := m.writes.running()
	applying, _ := m.applies.running()
	mainLoopBusy, _ := m.mainLoop.running()
	var committing time.Duration
	if committed := m.raft.CommitIndex(); m.Elected() && committed < m.raft.LastIndex() {
		committing = m.commitWait.at(m.Term(), committed)
	}
	return failover.Progress{
		Serving:       m.IsLeader(),
		WriteLatency:  max(m.writes.recent().Median(), writing),
		CommitLatency: m.commits.recent().Median(),
		Stalled:       max(writing, applying, mainLoopBusy, committing),
		CPUDelay:      m.load.cpuDelay(),
	}
}

// roundTimeout returns how long to wait for one round of replication, in which this node and the given members
// store an entry. That is a second plus three times the expected duration, and at most two election timeouts.
func (m *monitor) roundTimeout(ids ...raft.ServerID) time.Duration {
	h := m.health()
	quorumLatency := m.detector.QuorumLatency()
	slowest := h.CommitLatency
	for _, id := range ids {
		if p := h.Peers[string(id)]; p.Responsive {
			// The round needs this node's write, a round trip and the peer's write. A peer whose disk hangs reports an
			// ever longer write, which would extend its own timeout. So cap it at the time that a quorum needs.
			peerWrite := min(p.WriteLatency, quorumLatency)
			slowest = max(slowest, h.WriteLatency+p.RoundTrip+peerWrite)
		}
	}
	return min(time.Second+3*slowest, 2*m.cfg.Tuning.ElectionTimeout)
}

// handoverSteps is the number of disk writes that the next leader makes in a handover, before it asks for votes: the
// last entry, its term, and two for its own vote.
const handoverSteps = 4

// handoverTimeout returns how long a leader may hold back requests while it hands the leadership over.
//
// Meanwhile it proposes nothing, so the followers see a healthy, idle leader, and only this timeout ends the
// outage. It is based on the speed of the fastest quorum, so that one faulty node cannot prolong it.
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

// recovered reports whether a peer works again, after replication to it failed at failedAt.
func (m *monitor) recovered(id raft.ServerID, failedAt time.Time) bool {
	p := m.detector.Peers()[string(id)]
	// A response to a later ping is not enough. If the peer is still stuck in an operation from before the
	// failure, the next request would time out as well.
	return p.PingedAt.After(failedAt) && p.Stalled < time.Since(failedAt)
}

// Status implements [failover.Node].
func (m *monitor) Status() failover.Status {
	_, writing := m.writes.running()
	mainLoopBusy, _ := m.mainLoop.running()
	return failover.Status{
		Term:        m.Term(),
		State:       m.raft.State(),
		Leader:      m.Leader(),
		CommitIndex: m.raft.CommitIndex(),
		Members:     m.raft.GetConfiguration().Configuration().Servers,
		Abstains:    m.abstains(),
		Busy:        writing || mainLoopBusy >= m.cfg.Tuning.MinSilence,
		Progress:    m.progress(),
	}
}

// ProbeDisk implements [failover.Node]. Only the duration of the write matters; nothing reads the value.
func (m *monitor) ProbeDisk() error {
	// Abstain reports that the disk is too full for log entries. The store reserves space for small writes such as
	// this one, so the write would succeed, and the disk would look healthy.
	if m.cfg.Abstain() {
		return errors.New("disk is full")
	}
	return m.stores.SetUint64([]byte("DiskProbe"), uint64(m.writes.recent().Count()))
}

// Campaign implements [failover.Node].
func (m *monitor) Campaign(afterTerm uint64, stillWanted func() bool) bool {
	return m.raft.Campaign(afterTerm, stillWanted)
}

// LastEntry implements [failover.Node].
func (m *monitor) LastEntry() (term, index uint64) { return m.raft.LastEntry() }

const quorumPoll = 200 * time.Millisecond

// quorumLoop detects when this leader has lost its quorum. A partitioned leader stays in office until the election
// timeout, but the other nodes elect a new one much sooner. Clients that wait for a key here should move to the new
// leader without that delay.
//
// The channel in m.quorumLost is closed while no quorum responds to pings, and is replaced with an open one afterward.
// [Node.Wait] and [Node.Close] receive from it.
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

// quorumResponds reports whether a majority of the voters responds to pings, or has only just stopped.
func (m *monitor) quorumResponds() bool {
	voters := m.voters()
	peers := m.detector.Peers()
	// A node that is short of CPU reads the responses late.
	tolerated := failover.AllowForCPU(m.cfg.Tuning.MinSilence, m.load.cpuDelay())
	responding := 0
	for _, id := range voters {
		// This node is not among its peers. It gets the zero value, which has no silence, and so counts.
		if p := peers[string(id)]; p.Responsive || p.Silence < tolerated {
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

// at notes that the leader of term is at that commit index, and returns for how long it has been there.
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
