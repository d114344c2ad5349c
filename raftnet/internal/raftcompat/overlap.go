package raftcompat

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// LogStore is a raft.LogStore that tells when it has accepted a write.
type LogStore interface {
	raft.LogStore
	// Append is StoreLogs, but calls accepted, at most once and on the same goroutine, when it can no
	// longer reject the entries for lack of space. If it fails after that, it must stop the node,
	// and all later writes to it and to the stable store must fail.
	Append(entries []*raft.Log, accepted func()) error
}

// overlappedStores lets a leader replicate entries while it writes them. raft would write first (RW38).
//
// StoreLogs returns early, and the write continues in the background. Until it is durable, it is "pending".
// But raft counts the leader's copy toward the quorum as soon as StoreLogs returns. With three nodes, it can
// thus consider an entry committed that is on only one follower's disk.
//
// The following rules keep such an entry from taking effect before the leader's copy is durable. For the
// argument, see docs/internals/raft-workarounds.md.
//
//  1. Only a leader writes in the background, and only commands: not raft's own entries, such as configurations.
//  2. Every other write, including that of a new term, waits for the pending one.
//  3. Pending entries are not applied: see [durableFSM].
//  4. No commit index that is sent includes them: see [commitLimiter].
//  5. A failed write stays pending, so rules 3 and 4 hold until the store has stopped the node.
//
// FirstIndex and LastIndex describe the durable log; raft tracks its last index itself. Only raft's main
// loop may store entries. The other methods are safe for concurrent use.
type overlappedStores struct {
	LogStore
	raft.StableStore
	isLeader func() bool

	// Invariant: every entry that StoreLogs has reported as stored has been durable, or is in pending.
	pending atomic.Pointer[pendingWrite]
	writers sync.WaitGroup
}

// pendingWrite is a write that the store has accepted, but not made durable.
type pendingWrite struct {
	entries []*raft.Log
	done    chan struct{}
	err     error // set before done is closed
}

func (w *pendingWrite) first() uint64 { return w.entries[0].Index }

// awaitDurable returns nil once no entry up to index is pending, or the error of their write.
func (s *overlappedStores) awaitDurable(index uint64) error {
	w := s.pending.Load()
	if w == nil || index < w.first() {
		return nil
	}
	<-w.done
	return w.err
}

// afterPending calls write once the pending write, if any, has ended.
func (s *overlappedStores) afterPending(write func() error) error {
	_ = s.awaitDurable(math.MaxUint64) // after a failure, the store fails all later writes itself
	return write()
}

// StoreLog implements raft.LogStore.
func (s *overlappedStores) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (s *overlappedStores) StoreLogs(entries []*raft.Log) error {
	return s.afterPending(func() error {
		if s.isLeader() && onlyCommands(entries) {
			return s.startWrite(entries)
		}
		return s.LogStore.StoreLogs(entries)
	})
}

func onlyCommands(entries []*raft.Log) bool {
	return len(entries) > 0 && !slices.ContainsFunc(entries, func(e *raft.Log) bool {
		return e.Type != raft.LogCommand
	})
}

// startWrite writes entries in the background. It returns as soon as the store has accepted them, which makes
// them pending, or has rejected them.
func (s *overlappedStores) startWrite(entries []*raft.Log) error {
	w := &pendingWrite{entries: entries, done: make(chan struct{})}
	accepted := make(chan struct{})
	s.writers.Go(func() {
		defer close(w.done)
		w.err = s.Append(entries, func() {
			s.pending.CompareAndSwap(nil, w) // an earlier write that has failed stays pending (rule 5)
			close(accepted)
		})
		if w.err == nil {
			s.pending.CompareAndSwap(w, nil)
		}
	})
	select {
	case <-accepted:
		return nil
	case <-w.done:
		return w.err
	}
}

// GetLog implements raft.LogStore. It does not wait for pending entries.
func (s *overlappedStores) GetLog(index uint64, entry *raft.Log) error {
	if w := s.pending.Load(); w != nil && index >= w.first() && index-w.first() < uint64(len(w.entries)) {
		*entry = *w.entries[index-w.first()]
		return nil
	}
	return s.LogStore.GetLog(index, entry)
}

// DeleteRange implements raft.LogStore.
func (s *overlappedStores) DeleteRange(low, high uint64) error {
	return s.afterPending(func() error { return s.LogStore.DeleteRange(low, high) })
}

// Set implements raft.StableStore.
func (s *overlappedStores) Set(key, value []byte) error {
	return s.afterPending(func() error { return s.StableStore.Set(key, value) })
}

// SetUint64 implements raft.StableStore.
func (s *overlappedStores) SetUint64(key []byte, value uint64) error {
	return s.afterPending(func() error { return s.StableStore.SetUint64(key, value) })
}

// durableFSM applies entries only when they are durable on this node. raft calls it from one goroutine.
type durableFSM struct {
	raft.BatchingFSM
	stores *overlappedStores
	// err is set once entries were skipped because their write failed.
	err error
}

// Apply implements raft.FSM.
func (f *durableFSM) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch implements raft.BatchingFSM. The response to a skipped entry is nil: its outcome is unknown.
func (f *durableFSM) ApplyBatch(entries []*raft.Log) []any {
	if err := f.stores.awaitDurable(entries[len(entries)-1].Index); err != nil {
		f.err = err
		return make([]any, len(entries))
	}
	return f.BatchingFSM.ApplyBatch(entries)
}

// Snapshot implements raft.FSM. It fails after entries were skipped, because raft considers them applied.
func (f *durableFSM) Snapshot() (raft.FSMSnapshot, error) {
	if f.err != nil {
		return nil, f.err
	}
	return f.BatchingFSM.Snapshot()
}

// commitLimiter keeps the commit index of outgoing requests below the pending write. Followers learn the
// rest from the next request, or from the [commitNotifier].
type commitLimiter struct {
	Transport
	stores *overlappedStores
}

// AppendEntries implements raft.Transport.
func (t commitLimiter) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if w := t.stores.pending.Load(); w != nil && args.LeaderCommitIndex >= w.first() {
		args.LeaderCommitIndex = w.first() - 1
	}
	return t.Transport.AppendEntries(id, target, args, resp)
}
