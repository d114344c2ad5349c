package fsm

import (
	"encoding/binary"

	"github.com/leasenode/leasenode/internal/state/query"
)

// mergedHistory reads the history of all keys in log order. The state file has it in two buckets: one for renewals,
// and "lifecycle" for all other operations. Each maps the index of a log entry to references to its operations.
type mergedHistory struct{ lifecycle, renewals historyCursor }

// newMergedHistory begins at the first operation that follows the given position.
func newMergedHistory(tx *storeTx, after query.OpPosition) (*mergedHistory, error) {
	m := &mergedHistory{}
	if err := m.lifecycle.seek(tx, lifecycleBucket, after); err != nil {
		return nil, err
	}
	if err := m.renewals.seek(tx, renewalsBucket, after); err != nil {
		return nil, err
	}
	return m, nil
}

func (m *mergedHistory) atEnd() bool { return m.lifecycle.atEnd() && m.renewals.atEnd() }

// next returns the next operation, and moves past it. m must not be at the end.
func (m *mergedHistory) next() (query.OpPosition, operationRef, error) {
	c := m.earliest()
	position := c.position()
	ref := c.references[0]
	err := c.advance()
	return position, ref, err
}

// earliest returns the cursor whose next operation comes first in the log.
func (m *mergedHistory) earliest() *historyCursor {
	if m.renewals.atEnd() {
		return &m.lifecycle
	}
	if m.lifecycle.atEnd() || m.renewals.position().Before(m.lifecycle.position()) {
		return &m.renewals
	}
	return &m.lifecycle
}

// historyCursor is a position in one bucket.
type historyCursor struct {
	cursor     *cursor
	key        []byte         // the log index, in 8 bytes; nil at the end
	references []operationRef // the rest of the log entry at key
}

// seek moves c to the first operation in the bucket that follows the given position.
func (c *historyCursor) seek(tx *storeTx, bucket int, after query.OpPosition) error {
	c.cursor = tx.seek(bucket, historyKey(after.Index))
	if err := c.load(c.cursor.next()); err != nil {
		return err
	}
	// The previous page may have ended within this log entry. Skip the operations that it has covered.
	for !c.atEnd() && !after.Before(c.position()) {
		if err := c.advance(); err != nil {
			return err
		}
	}
	return nil
}

func (c *historyCursor) atEnd() bool { return c.key == nil }

// position returns the position of the next operation. c must not be at the end.
func (c *historyCursor) position() query.OpPosition {
	return query.OpPosition{Index: binary.BigEndian.Uint64(c.key), Ordinal: c.references[0].ordinal}
}

// advance skips one operation.
func (c *historyCursor) advance() error {
	c.references = c.references[1:]
	if len(c.references) > 0 {
		return nil
	}
	return c.load(c.cursor.next())
}

// load moves c to the first operation of a log entry.
func (c *historyCursor) load(key, value []byte) error {
	c.key = key
	if key == nil {
		return nil
	}
	var failure *decodeError
	c.references, failure = decodeReferences(string(value))
	if failure != nil {
		return corruptHistory(key, failure)
	}
	return nil
}
