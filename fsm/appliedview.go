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
// The goroutine that applies entries works in a [writeBuffer], which readers must not touch. After each entry, it
// publishes the changes here. A reader looks here first, and then in the state file.
type appliedView struct {
	mu sync.RWMutex
	// meta is the metadata as of the last applied entry.
	meta meta
	// history has the digests of recent entries. It is changed in place, so readers get a copy.
	history digestHistory
	// delayed has the records and session rows that differ from the state file. Only the holder of FSM.writeMu changes
	// it, so that can read it without mu.
	delayed delayedRows
}

func newAppliedView() *appliedView { return &appliedView{delayed: newDelayedRows()} }

// publish makes the result of one entry visible: its meta m, and the records and session rows that it changed.
func (v *appliedView) publish(m meta, changed []*bufferedRecord, rows []row) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if m.index > v.meta.index {
		v.history.add(m.digest())
	}
	v.meta = m
	for _, r := range changed {
		v.delayed.set(recordsBucket, r.row)
	}
	for _, r := range rows {
		v.delayed.set(sessionsBucket, r)
	}
}

// committed drops the delayed rows that the state file now has.
func (v *appliedView) committed(written [bucketCount][]row) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.delayed.remove(written)
}

// replace resets the view to m, the meta of a restored snapshot. It calls swapFile under the lock, so that no
// reader combines the new meta with the old state file.
func (v *appliedView) replace(m meta, swapFile func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.meta = m
	v.history = digestHistory{m.digest()}
	v.delayed = newDelayedRows()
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
	// Begin under the lock, so that the transaction sees everything that is not delayed.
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

// copyLocked returns a lookup with copies of the delayed sessions and of the delayed records of keys, so that it can
// be read without the lock. A copy of all records would be as cheap here, but would slow down the next changes.
func (v *appliedView) copyLocked(keys []string) lookup {
	records := newRows()
	for _, key := range keys {
		if r, ok := v.delayed.rows[recordsBucket].Get(row{key: key}); ok {
			records.Set(r)
		}
	}
	sessions := concrete(v.delayed.rows[sessionsBucket]).Copy()
	return lookup{overlay: &overlay{delayed: rowsByBucket{recordsBucket: records, sessionsBucket: sessions}}, meta: v.meta}
}

// record returns the record of one of the keys that were passed to [FSM.lookUp].
func (l *lookup) record(key string) (lease.Record, error) {
	value, err := l.value(recordsBucket, key)
	if err != nil {
		return lease.Record{}, err
	}
	return l.fullRecord(key, value)
}

// withoutSession returns the stored record of such a key as if its lease had just left its session, or nil.
func (l *lookup) withoutSession(key string) (*stored, error) {
	value, err := l.value(recordsBucket, key)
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
