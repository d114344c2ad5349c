package storage

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// store is shared by the log and the stable store. Both change the same metadata record, which
// each write replaces.
type store struct {
	backend Backend
	path    string
	// bytes returns the size of the log on disk.
	bytes    func() int64
	failStop *failStop

	// writing is held during a write. Reading newest does not need it, so a write that hangs
	// does not block readers of the metadata record.
	writing sync.Mutex
	newest  atomic.Pointer[metadata]
}

func (j *store) metadata() *metadata { return j.newest.Load() }

// write applies c with next as the new metadata record. The caller holds writing.
func (j *store) write(c LogChange, next *metadata) error {
	c.Metadata = next.encode()
	if err := j.backend.Write(c); err != nil {
		return err
	}
	j.newest.Store(next)
	return nil
}

// setSnapshotIndex stores the index of the newest usable snapshot.
func (j *store) setSnapshotIndex(index uint64) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	next := *j.metadata()
	if index <= next.snapshotIndex {
		return nil
	}
	next.snapshotIndex = index
	return j.write(LogChange{}, &next)
}

// entry returns the verified entry at index, [raft.ErrLogNotFound] if it is outside of
// the log. Corruption trips the fail-stop.
func (j *store) entry(index uint64) ([]byte, error) {
	v, err := j.backend.Read(index)
	if err != nil {
		return nil, err
	}
	if h := j.metadata(); v == nil && (h.first == 0 || index < h.first || index > h.last) {
		return nil, raft.ErrLogNotFound
	}
	if v != nil {
		return v, j.verify(index, v)
	}
	// The entry may have been deleted and written again between the two reads.
	j.writing.Lock()
	defer j.writing.Unlock()
	return j.entryLocked(index)
}

// entryLocked is entry for callers that hold writing.
func (j *store) entryLocked(index uint64) ([]byte, error) {
	h := j.metadata()
	if h.first == 0 || index < h.first || index > h.last {
		return nil, raft.ErrLogNotFound
	}
	v, err := j.backend.Read(index)
	if err != nil {
		return nil, err
	}
	if v == nil {
		return nil, j.corrupt(index, fmt.Sprintf("entry is missing; the log spans %d to %d", h.first, h.last))
	}
	return v, j.verify(index, v)
}

func (j *store) verify(index uint64, v []byte) error {
	if err := verifyEntry(index, v); err != nil {
		return j.corrupt(index, err.Error())
	}
	return nil
}

func (j *store) corrupt(index uint64, problem string) error {
	return j.failStop.trip(opRead, corruptEntry(j.path, index, problem))
}
