package fsm

import (
	"cmp"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// appliedView exposes applied entries that are not yet in the state file, and serves reads that
// need only metadata.
type appliedView struct {
	mu sync.RWMutex
	// meta is the metadata as of the last applied entry.
	meta    meta
	history digestHistory // changed in place
	// values are the changed records of the open write buffer, nil for removed ones.
	values map[string][]byte
	// rows are its changes to the sessions bucket.
	rows tree[row]
}

func newAppliedView() *appliedView {
	return &appliedView{values: map[string][]byte{}, rows: newRows()}
}

// publish makes records, rows and m visible.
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

// replace resets the view to m. It calls use, which swaps the state file, under the lock.
func (v *appliedView) replace(m meta, use func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.meta = m
	v.history = digestHistory{m.digest()}
	v.values = map[string][]byte{}
	v.rows = newRows()
	use()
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

// lookUp calls view with all applied entries. Unlike [FSM.read] it does not flush the write buffer, so
// view can read only the records of keys.
func (f *FSM) lookUp(keys []string, view func(lookup) error) (err error) {
	defer func() { f.stopIfCorrupt(err) }()
	f.applied.mu.RLock()
	s, err := f.use()
	if err != nil {
		f.applied.mu.RUnlock()
		return err
	}
	defer f.endUse(s)

	// Copy what the view needs from the write buffer, so that it can run without the lock.
	l := lookup{
		sessionReader: sessionReader{buffered: concrete(f.applied.rows).Copy()},
		meta:          f.applied.meta,
		values:        map[string][]byte{},
	}
	for _, key := range keys {
		if value, ok := f.applied.values[key]; ok {
			l.values[key] = value
		}
	}
	// Begin under the lock, so that the transaction sees everything that is not buffered.
	l.file, err = s.store.begin()
	f.applied.mu.RUnlock()
	if err != nil {
		return err
	}
	defer l.file.close()
	err = view(l)
	return cmp.Or(l.file.err, err)
}

// record returns the record of a requested key.
func (l *lookup) record(key string) (_ lease.Record, err error) {
	value, ok := l.values[key]
	if !ok {
		value, err = l.file.get(recordsBucket, key)
		if err != nil {
			return lease.Record{}, err
		}
	}
	return l.readable(key, value)
}
