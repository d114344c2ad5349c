package storage

import (
	"errors"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// LeftoverOf returns the entries that a change deletes and does not replace.
func LeftoverOf(c LogChange) (Range, error) { return c.leftover() }

func boltOf(m Backend) *boltBackend { return m.(*journal).store.(*boltBackend) }

// BeforeDeletion makes a raft.db call do before each deletion, which is between the two
// transactions of a change.
func BeforeDeletion(m Backend, do func()) {
	b := boltOf(m)
	b.store = &watchedStore{b.store, do}
}

type watchedStore struct {
	boltStore
	before func()
}

func (s *watchedStore) DeleteRange(first, last uint64) error {
	s.before()
	return s.boltStore.DeleteRange(first, last)
}

// Undecodable makes reads of a raft.db fail as if the values were not msgpack.
func Undecodable(m Backend) {
	b := boltOf(m)
	b.store = &undecodableStore{b.store}
}

type undecodableStore struct{ boltStore }

func (s *undecodableStore) GetLog(uint64, *raft.Log) error {
	return errors.New("msgpack decode error")
}

// PageBytesWritten returns the size of all data pages that a raft.db wrote since it was opened.
func PageBytesWritten(m Backend) int64 {
	stats := boltOf(m).store.(*raftboltdb.BoltStore).Stats()
	return stats.TxStats.GetPageAlloc()
}

// BypassJournal makes every write go directly to raft.db, as a large one does.
func BypassJournal(m Backend) Backend { return bypass{m.(*journal)} }

type bypass struct{ *journal }

func (b bypass) Write(c LogChange) error { return b.writeThrough(c) }
