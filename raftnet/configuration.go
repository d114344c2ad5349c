package raftnet

import (
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/wakeup"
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
}

var _ raft.BatchingFSM = configurationFSM{}

// Apply implements raft.FSM.
func (f configurationFSM) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM.
func (f configurationFSM) ApplyBatch(entries []*raft.Log) []any {
	for _, entry := range entries {
		if entry.Type == raft.LogConfiguration {
			f.committed.set(entry.Index, raft.DecodeConfiguration(entry.Data))
		}
	}
	return f.FSM.ApplyBatch(entries)
}

// configurationSnapshots wraps raft's snapshot store, and records the configuration of a
// snapshot that is restored: it was committed.
type configurationSnapshots struct {
	raft.SnapshotStore
	committed *committedConfiguration
}

// Open implements raft.SnapshotStore.
func (s configurationSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err == nil {
		s.committed.set(meta.ConfigurationIndex, meta.Configuration)
	}
	return meta, content, err
}
