package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// timings measures the writes to the stores, the batches of the state machine, raft's main loop, and
// the entries that this node proposes.
//
// The failure detector uses them to recognize a slow or stuck node, and the proposer to size its entries.
type timings struct{ writes, applies, mainLoop, commits stopwatch }

// stopwatch times operations that run one at a time. It is safe for concurrent use.
type stopwatch struct {
	mu     sync.Mutex
	began  time.Time       // zero between operations
	window failover.Window // the durations of the latest few operations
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

// record completes an operation. Callers that measure the time themselves use it instead of start and stop.
func (s *stopwatch) record(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.window.Add(took)
	s.began = time.Time{}
	s.took = took
	s.ended = time.Now()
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
	LogStore
	raft.StableStore
	writes  *stopwatch
	written func() // called after each write
	// writing is a semaphore of one. The stopwatch can time only one write at a time, but the failure
	// detector's test write can coincide with a write by raft.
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

func (s timedStores) Append(logs []*raft.Log, accepted func()) error {
	return s.timed(func() error { return s.LogStore.Append(logs, accepted) })
}

func (s timedStores) Set(key, value []byte) error {
	return s.timed(func() error { return s.StableStore.Set(key, value) })
}

func (s timedStores) SetUint64(key []byte, value uint64) error {
	return s.timed(func() error { return s.StableStore.SetUint64(key, value) })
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
