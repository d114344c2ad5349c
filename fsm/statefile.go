package fsm

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
)

// This file defines the buckets and the lifetime of the state file.

// The buckets of the state file. [pageTracker.addRoot] needs bbolt to list them on one page, which is
// guaranteed only for up to four.
//
// The first two make up the history of all keys. Each maps the log index of an entry to
// a list of that entry's operations. They have limited sizes, and are separate so that frequent renewals do not
// displace the other operations.
const (
	lifecycleBucket = iota // all operations other than renewals
	renewalsBucket         // renewals
	recordsBucket          // the records, by key; see record.go
	sessionsBucket         // see session.go
	bucketCount
)

// filePattern matches the names of state files.
const filePattern = "state-*.db"

// stateFile is an open state file with a reference count. The FSM uses it until it is replaced
// or closed, and each snapshot and view until it is done.
type stateFile struct {
	store *store
	path  string
	users atomic.Int64
	// counts caches the number of keys under the prefixes of quotas, and sessions indexes the sessions. Both
	// are in memory, and include the changes in the write buffer.
	counts   prefixCounts
	sessions *sessionIndex
}

// createStateFile creates the empty state file number n in dir, with one user.
func createStateFile(dir string, n int, limits Limits) (*stateFile, error) {
	path := filepath.Join(dir, "state-"+strconv.Itoa(n)+".db")
	store, err := createStore(path, limits)
	if err != nil {
		return nil, fmt.Errorf("creating the state file %s: %w", path, err)
	}
	s := &stateFile{store: store, path: path, sessions: newSessionIndex()}
	s.users.Store(1)
	return s, nil
}

// release drops a reference. Dropping the last one closes and deletes the file.
func (s *stateFile) release() error {
	if users := s.users.Add(-1); users > 0 {
		return nil
	}
	if err := s.store.remove(); err != nil {
		return fmt.Errorf("closing and deleting the state file %s: %w", s.path, err)
	}
	return nil
}

// Bytes returns the size of the state file, or 0 if there is none.
func (f *FSM) Bytes() int64 {
	s, err := f.acquireFile()
	if err != nil {
		return 0
	}
	defer f.releaseFile(s)
	info, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return info.Size()
}
