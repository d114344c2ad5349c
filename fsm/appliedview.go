package fsm

import (
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/state/query"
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
}

// publish makes records and m visible. It calls update, which changes the renewal buffer, under the
// lock.
func (v *appliedView) publish(m meta, changed []*bufferedRecord, update func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if m.index > v.meta.index {
		v.history.add(m.digest())
	}
	v.meta = m
	for _, r := range changed {
		v.values[r.key] = r.value
	}
	update()
}

// committed drops the values, since the state file has them. It calls use, which may swap the
// state file, under the lock.
func (v *appliedView) committed(use func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.values = make(map[string][]byte, len(v.values))
	use()
}

// replace resets the view to m. It calls use, which swaps the state file, under the lock.
func (v *appliedView) replace(m meta, use func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.meta, v.history, v.values = m, digestHistory{m.digest()}, map[string][]byte{}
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

// lookUp calls found with the value of each key, or nil if the key has no record. All values come
// from one consistent state, whose meta it returns. A value is valid only during the call.
func (f *FSM) lookUp(keys []string, found func(i int, value []byte) error) (_ meta, err error) {
	defer func() { f.stopIfCorrupt(err) }()
	f.applied.mu.RLock()
	s, err := f.use()
	if err != nil {
		f.applied.mu.RUnlock()
		return meta{}, err
	}
	defer f.endUse(s)
	m, values, buffered := f.applied.meta, make([][]byte, len(keys)), make([]bool, len(keys))
	partial, missing := make([]*stored, len(keys)), 0
	for i, key := range keys {
		partial[i] = s.renewals.get(key)
		if values[i], buffered[i] = f.applied.values[key]; !buffered[i] {
			missing++
		}
	}
	var tx *storeTx
	if missing > 0 {
		// Begin under the lock, so that the transaction sees every record that is not buffered.
		tx, err = s.store.begin()
	}
	f.applied.mu.RUnlock()
	if err != nil {
		return meta{}, err
	}
	if tx != nil {
		defer tx.close()
	}
	for i, key := range keys {
		if !buffered[i] {
			if values[i], err = tx.get(recordsBucket, key); err != nil {
				return meta{}, err
			}
		}
		if err := found(i, overlayValue(values[i], partial[i])); err != nil {
			return meta{}, err
		}
	}
	return m, nil
}
