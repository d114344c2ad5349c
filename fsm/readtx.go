package fsm

import (
	"cmp"
	"iter"
)

// readTx is a consistent view of the state after one log entry.
type readTx struct {
	sessionReader
	meta meta // the cluster-wide state, such as the clock and the settings
}

// records yields the keys of a range in order, with their encoded records, which are valid for one iteration.
func (tx *readTx) records(span rowRange) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for r := range tx.rows(recordsBucket, span) {
			if !yield(r.key, r.value) {
				return
			}
		}
	}
}

// keyAfter returns the lowest string that sorts after key.
func keyAfter(key string) string { return key + "\x00" }

// read calls view() with the state after all applied entries. It first flushes the write buffer, which alone has
// the newest part of the history.
//
// An open transaction can delay writes, so view() must not wait for clients or other nodes. If it hits a corrupt
// page, the FSM stops, and that error replaces the result of view().
func (f *FSM) read(view func(tx *readTx) error) (err error) {
	defer func() { f.stopIfCorrupt(err) }()

	var tx readTx
	file, err := f.flushAndBegin(&tx)
	if err != nil {
		return err
	}
	defer f.releaseFile(file)
	defer tx.file.close()

	err = view(&tx)
	return cmp.Or(tx.file.err, err)
}

// flushAndBegin flushes the write buffer, and begins tx before another entry is applied. On success, the caller must
// close tx.file, and then release the returned file.
func (f *FSM) flushAndBegin(tx *readTx) (file *stateFile, err error) {
	// An error that is returned to changeState stops the FSM. Only a failed flush must do that.
	var beginErr error
	flushErr := f.changeState(func() error {
		if err := f.flushLocked(); err != nil {
			return err
		}
		file, beginErr = f.beginReadLocked(tx)
		return nil
	})
	if beginErr != nil && file != nil {
		f.releaseFile(file)
	}
	return file, cmp.Or(flushErr, beginErr)
}

// beginReadLocked begins tx while the write buffer is empty. It returns the state file if it has acquired it, even with
// an error.
func (f *FSM) beginReadLocked(tx *readTx) (*stateFile, error) {
	file, err := f.acquireFile()
	if err != nil {
		return nil, err
	}
	tx.overlay = &overlay{}
	for bucket, rows := range f.applied.delayed.rows {
		tx.delayed[bucket] = concrete(rows).Copy()
	}
	tx.file, err = file.store.begin()
	tx.meta = f.applied.latest()
	return file, err
}
