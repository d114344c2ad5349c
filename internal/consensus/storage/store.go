package storage

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// store is the layer between the backend and raft's log store and stable store, which holds the vote. Both of those
// change the same metadata record, so this layer serializes their writes. It also verifies each entry that is read.
type store struct {
	backend  Backend
	path     string
	failStop *failStop

	// writing is held during a write. Reading s.newest does not need it, so a write that hangs does not block readers
	// of the metadata record.
	writing sync.Mutex
	newest  atomic.Pointer[metadata]
}

func (s *store) metadata() *metadata { return s.newest.Load() }

// write applies c with next as the new metadata record. The caller holds s.writing.
func (s *store) write(c LogChange, next *metadata) error {
	c.Metadata = next.encode()
	if err := s.backend.Write(c); err != nil {
		return err
	}
	s.newest.Store(next)
	return nil
}

// setSnapshotIndex stores the index of the newest usable snapshot.
func (s *store) setSnapshotIndex(index uint64) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	next := *s.metadata()
	if index <= next.snapshotIndex {
		return nil
	}
	next.snapshotIndex = index
	return s.write(LogChange{}, &next)
}

// entry returns the verified entry at index, [raft.ErrLogNotFound] if it is outside of the log. Corruption trips the
// [failStop], which stops the node.
func (s *store) entry(index uint64) ([]byte, error) {
	v, err := s.backend.Read(index)
	if err != nil {
		return nil, err
	}
	if meta := s.metadata(); v == nil && !meta.hasEntry(index) {
		return nil, raft.ErrLogNotFound
	}
	if v != nil {
		return v, s.verify(index, v)
	}

	// The backend had no entry, but the metadata record says that it should. That is not yet proof of corruption,
	// because a write may have come between the two reads. Read both again, with writes locked out.
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.entryLocked(index)
}

// entryLocked is [store.entry] for callers that hold s.writing.
func (s *store) entryLocked(index uint64) ([]byte, error) {
	meta := s.metadata()
	if !meta.hasEntry(index) {
		return nil, raft.ErrLogNotFound
	}
	v, err := s.backend.Read(index)
	if err != nil {
		return nil, err
	}
	if v == nil {
		return nil, s.corrupt(index, fmt.Sprintf("entry is missing; the log spans %d to %d", meta.first, meta.last))
	}
	return v, s.verify(index, v)
}

func (s *store) verify(index uint64, v []byte) error {
	if err := verifyEntry(index, v); err != nil {
		return s.corrupt(index, err.Error())
	}
	return nil
}

func (s *store) corrupt(index uint64, problem string) error {
	return s.failStop.trip(opRead, corruptEntry(s.path, index, problem))
}
