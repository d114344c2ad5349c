package fsm

import (
	"iter"
	"strings"

	"github.com/tidwall/btree"
)

// row is a key and its value in a bucket. A nil value means that it does not exist, or was deleted.
type row struct {
	key   string
	value []byte
}

func (r row) exists() bool { return r.value != nil }

// newRows returns an empty set of rows, which is safe for concurrent use. Its lock is not reentrant, and a loop over
// the rows holds it. So a read inside the writer's loop would deadlock as soon as a reader waits to copy the tree.
func newRows() tree[row] {
	return btree.NewBTreeGOptions(func(a, b row) bool { return a.key < b.key }, btree.Options{Degree: 16})
}

type rowsByBucket [bucketCount]tree[row]

// overlay reads the state: the state file, overlaid with the rows that are newer.
type overlay struct {
	file    *storeTx
	delayed rowsByBucket
}

// value returns the value of key, or nil. It is valid until the next call for that bucket.
func (o *overlay) value(bucket int, key string) ([]byte, error) {
	if r, ok := o.delayed[bucket].Get(row{key: key}); ok {
		return r.value, nil
	}
	return o.file.get(bucket, key)
}

// rowRange selects the rows whose keys have a prefix, beginning at the key start. The zero value selects all.
type rowRange struct{ prefix, start string }

// rows yields the existing rows of a range in key order. A value is valid for one iteration. A corrupt page ends
// the sequence early, and sets o.file.err.
func (o *overlay) rows(bucket int, span rowRange) iter.Seq[row] {
	return func(yield func(row) bool) {
		for next := range o.merged(bucket, max(span.prefix, span.start)) {
			if !strings.HasPrefix(next.key, span.prefix) {
				return
			}
			if next.exists() && !yield(next) {
				return
			}
		}
	}
}

// merged yields the rows of the state file and the delayed ones in key order, beginning at start. If both have a key,
// it yields the delayed row, even if that is a deletion.
func (o *overlay) merged(bucket int, start string) iter.Seq[row] {
	return func(yield func(row) bool) {
		delayed := concrete(o.delayed[bucket]).Iter()
		defer delayed.Release()
		hasDelayed := delayed.Seek(row{key: start})
		file := o.file.seek(bucket, []byte(start))
		fileKey, fileValue := file.next()

		for o.file.err == nil && (hasDelayed || fileKey != nil) {
			var lowest row
			isDelayed := hasDelayed && (fileKey == nil || delayed.Item().key <= string(fileKey))
			if isDelayed {
				lowest = delayed.Item()
			} else {
				lowest = row{string(fileKey), fileValue}
			}
			if !yield(lowest) {
				return
			}

			// Advance each source that has that key.
			if isDelayed {
				hasDelayed = delayed.Next()
			}
			if string(fileKey) == lowest.key {
				fileKey, fileValue = file.next()
			}
		}
	}
}
