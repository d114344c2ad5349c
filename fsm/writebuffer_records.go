package fsm

import (
	"bytes"
	"slices"
)

// recordBuffer is the part of the [writeBuffer] that holds the records of keys. It collects the changes of many log
// entries, so that one transaction can write them all to the state file. It implements [priorRecords].
//
// For each log entry, the caller reads records with record, changes them with apply, and then calls finishEntry. To
// commit, it calls writes.
type recordBuffer struct {
	file   *storeTx
	counts *prefixCounts              // the number of keys under each prefix, for quotas
	loaded map[string]*bufferedRecord // all records that log entries have read or changed
	// changed are the records that the current entry has changed.
	changed []*bufferedRecord
	bytes   int    // the approximate memory of loaded
	scratch []byte // reused to encode a record
}

// bufferedRecord is a record that an entry has read or changed.
type bufferedRecord struct {
	key     string
	current *stored // the decoded record, with all changes so far; nil if the key has no record
	// value is the encoding of the record as of the last complete entry, or nil if there was no record. Readers share
	// it, so it is replaced and never modified.
	value  []byte
	state  recordState
	inFile bool // the state file has a record of key
}

// recordState says how far the latest change of a [bufferedRecord] has come.
type recordState byte

const (
	recordClean   recordState = iota // only read
	recordChanged                    // changed by the current entry, so value is outdated
	recordEncoded                    // changed by an earlier entry, and ready to be committed
)

// record returns the current record of key, or nil.
func (b *recordBuffer) record(key string) (*stored, error) {
	r, err := b.load(key)
	if err != nil {
		return nil, err
	}
	return r.current, nil
}

// load returns the buffered record of key. The first call for a key reads it from the state file.
func (b *recordBuffer) load(key string) (*bufferedRecord, error) {
	if r, ok := b.loaded[key]; ok {
		return r, nil
	}
	value, err := b.file.get(recordsBucket, key)
	if err != nil {
		return nil, err
	}

	r := &bufferedRecord{key: key, value: slices.Clone(value), inFile: value != nil}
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
	if r.state != recordChanged {
		r.state = recordChanged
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
		r.state = recordEncoded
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

// writes returns the changes to the state file, in key order.
func (b *recordBuffer) writes() []keyValue {
	writes := make([]keyValue, 0, len(b.loaded))
	for _, r := range b.loaded {
		if r.state != recordClean {
			writes = append(writes, keyValue{[]byte(r.key), r.value})
		}
	}
	slices.SortFunc(writes, func(a, b keyValue) int { return bytes.Compare(a.key, b.key) })
	return writes
}
