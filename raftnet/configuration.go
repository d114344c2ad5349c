package raftnet

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// committedConfiguration is the newest committed configuration, with its index, which raft has
// no method for. Safe for concurrent use.
type committedConfiguration struct {
	// changed gets a signal, never more than one pending, when there is a newer one.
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

// configurationFSM wraps the state machine, and records the committed configurations, which
// raft passes to it too.
type configurationFSM struct {
	*fsm.FSM
	committed *committedConfiguration
	// delivered is the index of the last entry that raft has passed. The state can be further:
	// see [fsm.FSM.Snapshot].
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
