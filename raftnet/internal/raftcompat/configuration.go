package raftcompat

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// CommittedConfiguration tracks the latest committed configuration and its index, for which raft
// has no accessor (RW04). It is safe for concurrent use.
type CommittedConfiguration struct {
	// changed is signaled when a newer configuration is committed.
	changed chan struct{}

	mu      sync.Mutex
	index   uint64
	servers raft.Configuration
}

func newCommittedConfiguration() *CommittedConfiguration {
	return &CommittedConfiguration{changed: make(chan struct{}, 1)}
}

func (c *CommittedConfiguration) set(index uint64, servers raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if index > c.index {
		c.index = index
		c.servers = servers
		wakeup.Signal(c.changed)
	}
}

// Changed is signaled when a newer configuration is committed. It supports one receiver.
func (c *CommittedConfiguration) Changed() <-chan struct{} { return c.changed }

// Get returns the configuration and the index of its log entry.
func (c *CommittedConfiguration) Get() (index uint64, servers raft.Configuration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index, c.servers
}

// configurationFSM records the configurations and the last index that raft passes to the state
// machine.
type configurationFSM struct {
	raft.BatchingFSM
	committed *CommittedConfiguration
	// delivered is the index of the last entry that raft has passed to the state machine. [Node.TakeSnapshot]
	// reads it to tell whether there is anything new. Restoring a snapshot does not advance it.
	delivered *atomic.Uint64
}

var _ raft.BatchingFSM = configurationFSM{}

// Apply implements raft.FSM.
func (f configurationFSM) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM.
func (f configurationFSM) ApplyBatch(entries []*raft.Log) []any {
	for _, entry := range entries {
		f.delivered.Store(entry.Index)
		if entry.Type == raft.LogConfiguration {
			f.committed.set(entry.Index, raft.DecodeConfiguration(entry.Data))
		}
	}
	return f.BatchingFSM.ApplyBatch(entries)
}
