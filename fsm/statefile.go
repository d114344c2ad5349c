package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"

	"github.com/leasenode/leasenode/lease"
)

// This file defines the buckets and the lifetime of the state file, and the format of the history of all keys.

// The buckets of the state file. [pageTracker.addRoot] needs bbolt to list them on one page, which is
// guaranteed only for up to four.
//
// The first two are the "indexes" that make up the history of all keys. Each maps the log index of an entry to
// a list of that entry's operations. They have limited sizes, and are separate so that frequent renewals do not
// displace the other operations.
const (
	lifecycle      = iota // the index of all operations other than renewals
	renewals              // the index of renewals
	recordsBucket         // the records, by key; see record.go
	sessionsBucket        // see session.go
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

// reference is one operation in an index. It only names the key and the operation's number in its log entry.
// The details are in the history of that key.
type reference struct {
	ordinal uint32
	key     string
	// retired has the details of a retire, which leaves no record to look them up in. It is nil for other
	// operations.
	retired *operation
}

// The references of one log entry are encoded as follows, in ascending order of their ordinals:
//
//	value  = count ( plain | retire )...
//	plain  = ordinal key
//	retire = retiredFlag+ordinal key epoch owner by at wall
//
// Numbers are uvarints, and strings are preceded by their length. by is the operator, and at is the cluster
// clock. An ordinal has 32 bits, so the next higher bit is free to mark a retire.
const retiredFlag = 1 << 32

func appendReferences(b []byte, references []reference) []byte {
	b = binary.AppendUvarint(b, uint64(len(references)))
	for _, ref := range references {
		if ref.retired == nil {
			b = binary.AppendUvarint(b, uint64(ref.ordinal))
			b = appendText(b, ref.key)
			continue
		}
		b = binary.AppendUvarint(b, retiredFlag+uint64(ref.ordinal))
		b = appendText(b, ref.key)
		b = binary.AppendUvarint(b, ref.retired.epoch)
		b = appendText(b, ref.retired.owner)
		b = appendText(b, ref.retired.by)
		b = binary.AppendUvarint(b, uint64(ref.retired.at))
		b = binary.AppendUvarint(b, ref.retired.wall)
	}
	return b
}

// decodeReferences is the inverse of appendReferences.
func decodeReferences(value string) ([]reference, *decodeError) {
	r := &reader{in: value}
	references := make([]reference, r.count(minPairBytes, "reference count"))
	for i := range references {
		ordinal := r.atMost(retiredFlag+math.MaxUint32, "ordinal")
		references[i] = reference{ordinal: uint32(ordinal), key: r.text()} // the conversion drops the flag
		if ordinal >= retiredFlag {
			references[i].retired = &operation{
				op:    lease.OpRetire,
				epoch: r.uvarint(),
				owner: r.text(),
				by:    r.text(),
				moment: moment{
					at:   lease.Instant(r.atMost(math.MaxInt64, "cluster time")),
					wall: r.atMost(maxWall, "wall time"),
				},
			}
		}

		if i > 0 && references[i].ordinal <= references[i-1].ordinal {
			r.fail("references out of order")
		}
	}

	if len(references) == 0 {
		r.fail("no references")
	}
	return references, r.end()
}

// indexKey returns the key of a log index; keys ascend as indexes do.
func indexKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

func corruptIndex(key []byte, f *decodeError) error {
	return &CorruptStateError{Where: fmt.Sprintf("history at log index %x", key), Offset: f.offset, Problem: f.problem}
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
