package fsm

import (
	"cmp"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// appliedView lets readers see the entries that are applied, but not yet in the state file.
//
// The goroutine that applies entries collects their changes in a [writeBuffer], which readers must not touch.
// After each entry, it publishes the changes here. A reader looks here first, and then in the state file.
type appliedView struct {
	mu sync.RWMutex
	// meta is the metadata as of the last applied entry.
	meta meta
	// history has the digests of recent entries. It is changed in place, so readers get a copy.
	history digestHistory
	// values has the encoded records that differ from the state file, by key. That of a removed record is nil.
	values map[string][]byte
	// rows has the keys and values of the sessions bucket that differ from the state file.
	rows tree[row]
}

func newAppliedView() *appliedView {
	return &appliedView{values: map[string][]byte{}, rows: newRows()}
}

// publish makes the result of one entry visible: its meta m, and the records and session rows that it changed.
func (v *appliedView) publish(m meta, changed []*bufferedRecord, rows []row) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if m.index > v.meta.index {
		v.history.add(m.digest())
	}
	v.meta = m
	for _, r := range changed {
		v.values[r.key] = r.value
	}
	for _, r := range rows {
		v.rows.Set(r)
	}
}

// committed drops the changes, since the state file has them.
func (v *appliedView) committed() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.values = make(map[string][]byte, len(v.values))
	v.rows = newRows()
}

// replace resets the view to m, the meta of a restored snapshot. It calls swapFile under the lock, so that no
// reader combines the new meta with the old state file.
func (v *appliedView) replace(m meta, swapFile func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.meta = m
	v.history = digestHistory{m.digest()}
	v.values = map[string][]byte{}
	v.rows = newRows()
	swapFile()
}

// latest returns the meta of the last applied entry.
func (v *appliedView) latest() meta {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.meta
}

func (v *appliedView) digests() []query.Digest {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return slices.Clone(v.history)
}

// lookup is a consistent view of the sessions and of some records.
type lookup struct {
	sessionReader
	meta meta
	// values has the requested records that are in the write buffer.
	values map[string][]byte
}

// lookUp calls read with a consistent view that includes all applied entries. It is the cheap way to read:
// unlike [FSM.read], it does not flush the write buffer. In return, the caller has to list the keys whose
// records it needs. All sessions are readable.
func (f *FSM) lookUp(keys []string, read func(lookup) error) (err error) {
	defer func() { f.stopIfCorrupt(err) }()
	f.applied.mu.RLock()
	file, err := f.acquireFile()
	if err != nil {
		f.applied.mu.RUnlock()
		return err
	}
	defer f.releaseFile(file)

	l := f.applied.copyLocked(keys)
	// Begin under the lock, so that the transaction sees everything that is not buffered.
	l.file, err = file.store.begin()
	f.applied.mu.RUnlock()
	if err != nil {
		return err
	}
	defer l.file.close()
	err = read(l)
	// A corrupt page ends a read early, and sets l.file.err. That error takes precedence.
	return cmp.Or(l.file.err, err)
}

// copyLocked returns a lookup with copies of the buffered sessions and of the buffered records of keys, so that it can
// be read without the lock.
func (v *appliedView) copyLocked(keys []string) lookup {
	l := lookup{
		buffered: concrete(v.rows).Copy(),
		meta:     v.meta,
		values:   map[string][]byte{},
	}
	for _, key := range keys {
		if value, ok := v.values[key]; ok {
			l.values[key] = value
		}
	}
	return l
}

// record returns the record of one of the keys that were passed to [FSM.lookUp].
func (l *lookup) record(key string) (lease.Record, error) {
	value, err := l.value(key)
	if err != nil {
		return lease.Record{}, err
	}
	return l.fullRecord(key, value)
}

// value returns the encoded record of such a key, or nil if it has none.
func (l *lookup) value(key string) ([]byte, error) {
	if value, ok := l.values[key]; ok {
		return value, nil
	}
	return l.file.get(recordsBucket, key)
}

// withoutSession returns the stored record of such a key as if its lease had just left its session, or nil.
func (l *lookup) withoutSession(key string) (*stored, error) {
	value, err := l.value(key)
	if err != nil || value == nil {
		return nil, err
	}
	s, err := decodeRecord(key, string(value))
	if err != nil {
		return nil, err
	}
	err = l.extend(&s.record)
	s.record.Session = 0
	return s, err
}
