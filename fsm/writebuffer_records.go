package fsm

import (
	"slices"
	"strings"
)

// recordBuffer is the part of the [writeBuffer] that keeps the decoded records of recently used keys. It implements
// [priorRecords].
//
// For each log entry, the caller reads records with record, changes them with apply, and then publishes the result of
// finishEntry.
type recordBuffer struct {
	state  *overlay
	counts *prefixCounts              // the number of keys under each prefix, for quotas
	loaded map[string]*bufferedRecord // all records that log entries have read or changed
	// changed are the records that the current entry has changed.
	changed []*bufferedRecord
	bytes   int    // the approximate memory of loaded
	scratch []byte // reused to encode a record
}

// bufferedRecord is a record that an entry has read or changed.
type bufferedRecord struct {
	// row has the encoding of the record as of the last complete entry. Readers share the value, so it is replaced and
	// never modified.
	row
	current *stored // the decoded record, with all changes so far; nil if the key has no record
	changed bool    // by the current entry, so value is outdated
}

// record returns the current record of key, or nil.
func (b *recordBuffer) record(key string) (*stored, error) {
	r, err := b.load(key)
	if err != nil {
		return nil, err
	}
	return r.current, nil
}

// load returns the buffered record of key. The first call for a key reads it from the state.
func (b *recordBuffer) load(key string) (*bufferedRecord, error) {
	if r, ok := b.loaded[key]; ok {
		return r, nil
	}
	value, err := b.state.value(recordsBucket, key)
	if err != nil {
		return nil, err
	}

	// Without a copy, a delayed row would keep its whole log entry in memory.
	r := &bufferedRecord{key: strings.Clone(key), value: slices.Clone(value)}
	if r.value != nil {
		r.current, err = decodeRecord(key, string(r.value))
		if err != nil {
			return nil, err
		}
	}

	b.bytes += len(key) + 2*len(r.value) // the value is held both encoded and decoded
	b.loaded[key] = r
	return r, nil
}

// apply stores c, and returns the size of the encoded record that it replaces.
func (b *recordBuffer) apply(c change) (replacedBytes int, err error) {
	r, err := b.load(c.key())
	if err != nil {
		return 0, err
	}
	b.counts.update(c)
	r.current = c.after
	if !r.changed {
		r.changed = true
		b.changed = append(b.changed, r)
	}
	return len(r.value), nil
}

// finishEntry encodes the records that the current entry has changed, and returns them in a slice that is valid until
// the next entry.
//
// It also updates sum, the sum of the hashes of all records, by which nodes compare their states: it subtracts the hash
// of each old value, and adds that of the new one.
func (b *recordBuffer) finishEntry(sum *hashSum) []*bufferedRecord {
	changed := b.changed
	b.changed = b.changed[:0]
	for _, r := range changed {
		sum.subtract(valueHash(r.key, r.value))
		b.bytes -= len(r.value)
		r.changed = false
		if r.current == nil { // deleted
			r.value = nil
			continue
		}
		b.scratch = appendRecord(b.scratch[:0], r.current)
		r.value = slices.Clone(b.scratch)
		b.bytes += len(r.value)
		sum.add(valueHash(r.key, r.value))
	}
	return changed
}
