package fsm

import (
	"fmt"
	"iter"

	"go.etcd.io/bbolt"
)

// readTx is a consistent view of the state after one log entry. Records must be read through its
// methods, since the state file lacks the buffered renewals.
type readTx struct {
	file     *bbolt.Tx
	renewals renewalView
	meta     meta
	// pace is called between the frames of a scan.
	pace func()
}

// value returns the encoded record of key, or nil. It is valid until the transaction ends.
func (tx *readTx) value(key string) []byte {
	return overlayValue(bucket(tx.file, recordsBucket).Get([]byte(key)), tx.renewals.get(key))
}

// records yields the keys from start on, in order, with their encoded records.
func (tx *readTx) records(start string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		cursor := bucket(tx.file, recordsBucket).Cursor()
		for k, value := cursor.Seek([]byte(start)); k != nil; k, value = cursor.Next() {
			if key := string(k); !yield(key, overlayValue(value, tx.renewals.get(key))) {
				return
			}
		}
	}
}

// keyAfter returns the lowest string that sorts after key.
func keyAfter(key string) string { return key + "\x00" }

// read flushes the write buffer, which is small, and calls view with all applied entries. A view
// holds the transaction for one page, and never while it waits for anything.
func (f *FSM) read(view func(tx *readTx) error) error {
	var (
		s      *stateFile
		tx     readTx
		failed error // does not stop the FSM
	)
	err := f.change(func() error {
		if err := f.flushLocked(); err != nil {
			return err
		}
		if s, failed = f.use(); failed == nil {
			tx.file, failed = s.db.Begin(false)
			tx.renewals, tx.meta = s.renewals.view(), f.applied.latest()
		}
		return nil
	})
	if err != nil {
		return err
	}
	if s == nil {
		return failed
	}
	defer f.endUse(s)
	if failed != nil {
		return fmt.Errorf("beginning a transaction: %w", failed)
	}
	defer func() { _ = tx.file.Rollback() }() // fails only if already closed
	return view(&tx)
}
