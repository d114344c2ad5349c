package fsm

import (
	"cmp"
	"iter"
)

// readTx is a consistent view of the state after one log entry.
type readTx struct {
	sessionReader
	meta meta
}

// records yields the keys from start on, in order, with their encoded records, which are valid for
// one iteration.
func (tx *readTx) records(start string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for k, value := range tx.file.from(recordsBucket, start) {
			if !yield(string(k), value) {
				return
			}
		}
	}
}

// keyAfter returns the lowest string that sorts after key.
func keyAfter(key string) string { return key + "\x00" }

// read flushes the write buffer, which is small, and calls view with all applied entries. A view
// holds the transaction for one page, and never while it waits for anything. Corruption stops the FSM,
// and overrides the result of view.
func (f *FSM) read(view func(tx *readTx) error) (err error) {
	defer func() { f.stopIfCorrupt(err) }()

	// Flush and begin under one lock, so that no entry is applied in between. Any error that is returned to
	// change stops the FSM. A failure to begin should do so only if it is corruption, so it is kept apart.
	var (
		s        *stateFile
		tx       readTx
		beginErr error
	)
	err = f.change(func() error {
		if err := f.flushLocked(); err != nil {
			return err
		}
		s, beginErr = f.use()
		if beginErr == nil {
			tx.file, beginErr = s.store.begin()
			tx.buffered = newRows()
			tx.meta = f.applied.latest()
		}
		return nil
	})
	if err != nil {
		return err
	}

	if s == nil {
		return beginErr
	}
	defer f.endUse(s)

	if beginErr != nil {
		return beginErr
	}
	defer tx.file.close()
	err = view(&tx)
	return cmp.Or(tx.file.err, err)
}
