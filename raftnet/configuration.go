package raftnet

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// committedConfiguration tracks the latest committed configuration and its index, for which raft
// has no accessor (RW04). It is safe for concurrent use.
type committedConfiguration struct {
	// changed is signaled when a newer configuration is committed.
	changed chan struct{}

	mu      sync.Mutex
	index   uint64
	servers raft.Configuration
}

func newCommittedConfiguration() *committedConfiguration {
	return &committedConfiguration{changed: make(chan struct{}, 1)}
}

func (c *committedConfiguration) set(index uint64, servers raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if index > c.index {
		c.index, c.servers = index, servers
		wakeup.Signal(c.changed)
	}
}

func (c *committedConfiguration) get() (index uint64, servers raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index, c.servers
}

// configurationFSM records the configurations and the last index that raft passes to the state
// machine.
type configurationFSM struct {
	*fsm.FSM
	committed *committedConfiguration
	// delivered is the index of the last entry passed. A restored state machine may be further
	// ahead.
	delivered *atomic.Uint64
	applies   *stopwatch
}

var _ raft.BatchingFSM = configurationFSM{}

// Apply implements raft.FSM.
func (f configurationFSM) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM.
func (f configurationFSM) ApplyBatch(entries []*raft.Log) []any {
	f.applies.start()
	defer f.applies.stop()
	for _, entry := range entries {
		f.delivered.Store(entry.Index)
		if entry.Type == raft.LogConfiguration {
			f.committed.set(entry.Index, raft.DecodeConfiguration(entry.Data))
		}
	}
	return f.FSM.ApplyBatch(entries)
}
