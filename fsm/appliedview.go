package fsm

import (
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/leasenode/leasenode/internal/state/query"
)

// appliedView lets readers see applied entries that are not in the state file yet, and
// answers what needs no read of the state file.
type appliedView struct {
	mu sync.RWMutex
	// meta is that of the last applied entry.
	meta meta
	kept keptDigests // changed in place
	// values are the changed records of the open write buffer, nil for removed ones.
	values map[string][]byte
}

// publish makes records and m visible. It calls update, which changes the renewal buffer, under the
// lock.
func (v *appliedView) publish(m meta, changed []*bufferedRecord, update func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if m.index > v.meta.index {
		v.kept.add(m.digest())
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

// replace replaces the state by that of m. It calls use, which swaps the state file, under
// the lock.
func (v *appliedView) replace(m meta, use func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.meta, v.kept, v.values = m, keptDigests{m.digest()}, map[string][]byte{}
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
	return slices.Clone(v.kept)
}

// lookUp calls found with the value of each key, nil for a key without a record. All
// are of one consistent state, whose meta it returns. A value is valid only during the call.
func (f *FSM) lookUp(keys []string, found func(i int, value []byte) error) (meta, error) {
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
	var tx *bbolt.Tx
	if missing > 0 {
		// It begins under the lock, so that the state file has all records that are not among
		// the values.
		tx, err = s.db.Begin(false)
	}
	f.applied.mu.RUnlock()
	if err != nil {
		return meta{}, err
	}
	if tx != nil {
		defer func() { _ = tx.Rollback() }() // fails only if it was ended before
	}
	for i, key := range keys {
		if !buffered[i] {
			values[i] = bucket(tx, recordsBucket).Get([]byte(key))
		}
		if err := found(i, overlayValue(values[i], partial[i])); err != nil {
			return meta{}, err
		}
	}
	return m, nil
}
