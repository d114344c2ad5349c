package fsm

import (
	"bytes"

	"github.com/leasenode/leasenode/lease"
)

// Buckets of the state file, for Overwrite.
const (
	Records   = recordsBucket
	Lifecycle = lifecycle
)

// Overwrite sets key in bucket to value. A nil value deletes it.
func (f *FSM) Overwrite(bucket int, key string, value []byte) error {
	if err := f.change(f.flushLocked); err != nil {
		return err
	}
	// Buffered renewals would hide a part of the value.
	f.applied.publish(f.applied.latest(), nil, func() { f.file.renewals.remove(key) })
	var batch storeBatch
	batch[bucket] = []keyValue{{[]byte(key), value}}
	return f.file.store.write(batch, randomFill)
}

// AlterRecord returns the value of a record after alter has changed it.
func AlterRecord(key string, value []byte, alter func(*lease.Record)) ([]byte, error) {
	s, err := decodeRecord(key, string(value))
	if err != nil {
		return nil, err
	}
	alter(&s.record)
	return encodeValue(s, appendGrant(nil, s)), nil
}

// Extent is a range of bytes in the state file.
type Extent struct{ Offset, Size int }

// UsedPages returns the path of the state file and its pages in use, starting with bbolt's two meta
// pages. Unused bytes at the end of a page are left out.
func (f *FSM) UsedPages() (path string, pages []Extent, err error) {
	const metaBytes = 80
	s := f.file.store
	pages = []Extent{{0, metaBytes}, {s.pageSize, metaBytes}}
	reader := s.newReader()
	for _, r := range s.tracker.live {
		if r == nil {
			continue
		}
		content, err := reader.read(r)
		if err != nil {
			return "", nil, err
		}
		pages = append(pages, Extent{int(r.id) * s.pageSize, len(bytes.TrimRight(content, "\x00"))})
	}
	return f.file.path, pages, nil
}

// Trimmed returns how many deletions from the index of operations the next flush has to make.
func (f *FSM) Trimmed() int {
	if f.buffer == nil {
		return 0
	}
	return len(f.buffer.indexes[lifecycle].removed)
}
