package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// Health reports the latencies of this node and the other members.
type Health struct {
	// Progress is this node's, except that CommitLatency is always the leader's, and 0 without one.
	failover.Progress
	// Peers holds the other members, by raft ID.
	Peers map[string]failover.Peer
}

// Health returns the current measurements. It waits neither for raft nor for the disk.
func (n *Node) Health() Health {
	h := Health{Progress: n.progress(), Peers: n.detector.Peers()}
	if !n.Elected() {
		h.CommitLatency = h.Peers[n.Leader()].CommitLatency
	}
	return h
}

func (n *Node) progress() failover.Progress {
	writing, _ := n.writes.running()
	applying, _ := n.applies.running()
	looping, _ := n.mainLoop.running()
	var committing time.Duration
	if committed := n.raft.CommitIndex(); n.Elected() && committed < n.raft.LastIndex() {
		committing = n.commitWait.at(n.Term(), committed)
	}
	return failover.Progress{
		WriteLatency:  max(n.writes.recent().Median(), writing),
		CommitLatency: n.commits.recent().Median(),
		Stalled:       max(writing, applying, looping, committing),
	}
}

// roundTimeout returns how long to wait for the given members to store an entry, at the present speed
// of the disks and links.
func (n *Node) roundTimeout(ids ...raft.ServerID) time.Duration {
	h := n.Health()
	slowest := h.CommitLatency
	for _, id := range ids {
		if p := h.Peers[string(id)]; p.Responsive {
			slowest = max(slowest, h.WriteLatency+p.RoundTrip+p.WriteLatency)
		}
	}
	return min(time.Second+3*slowest, 2*n.cfg.Tuning.ElectionTimeout)
}

const mainLoopInterval = 250 * time.Millisecond

// watchMainLoop measures how long raft's main loop takes to process a request.
func (n *Node) watchMainLoop() {
	n.pollUntil(n.ctx, mainLoopInterval, func() bool {
		n.mainLoop.start()
		defer n.mainLoop.stop()
		n.raft.PingMainLoop()
		return false
	})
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
		w.term, w.index, w.since = term, index, time.Now()
	}
	return time.Since(w.since)
}

// stopwatch times operations that run one at a time. It is safe for concurrent use.
type stopwatch struct {
	mu     sync.Mutex
	began  time.Time // zero between operations
	window failover.Window
	// took and ended describe the latest completed operation.
	took  time.Duration
	ended time.Time
}

func (s *stopwatch) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Now()
}

func (s *stopwatch) stop() {
	took, _ := s.running()
	s.record(took)
}

func (s *stopwatch) record(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.window.Add(took)
	s.began, s.took, s.ended = time.Time{}, took, time.Now()
}

func (s *stopwatch) last() (took time.Duration, ended time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.took, s.ended
}

// running returns the duration so far of the operation in progress, if there is one.
func (s *stopwatch) running() (time.Duration, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.began.IsZero() {
		return 0, false
	}
	return time.Since(s.began), true
}

func (s *stopwatch) recent() failover.Window {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.window
}

// timedStores wraps raft's stores, and times the writes that consensus waits for.
type timedStores struct {
	raft.LogStore
	raft.StableStore
	writes  *stopwatch
	written func() // called after each write
	// writing is a semaphore of one, because a probe of the disk runs beside raft's main loop.
	writing chan struct{}
}

func (s timedStores) timed(write func() error) error {
	s.writing <- struct{}{}
	s.writes.start()
	err := write()
	s.writes.stop()
	s.written()
	<-s.writing
	return err
}

func (s timedStores) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

func (s timedStores) StoreLogs(logs []*raft.Log) error {
	return s.timed(func() error { return s.LogStore.StoreLogs(logs) })
}

func (s timedStores) Set(key, value []byte) error {
	return s.timed(func() error { return s.StableStore.Set(key, value) })
}

func (s timedStores) SetUint64(key []byte, value uint64) error {
	return s.timed(func() error { return s.StableStore.SetUint64(key, value) })
}

// IsMonotonic implements raft.MonotonicLogStore.
func (s timedStores) IsMonotonic() bool {
	store, ok := s.LogStore.(raft.MonotonicLogStore)
	return ok && store.IsMonotonic()
}

// timedFSM times the batches of the state machine.
type timedFSM struct {
	raft.BatchingFSM
	applies *stopwatch
}

func (f timedFSM) ApplyBatch(entries []*raft.Log) []any {
	f.applies.start()
	defer f.applies.stop()
	return f.BatchingFSM.ApplyBatch(entries)
}
