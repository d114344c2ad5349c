package fsm

import (
	"cmp"
	"iter"
)

// readTx is a consistent view of the state after one log entry.
type readTx struct {
	// sessionReader provides tx.file, a read transaction of the state file, and tx.buffered, the session rows that are
	// not in that file yet.
	sessionReader
	meta meta // the cluster-wide state, such as the clock and the settings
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

// read calls view() with the state after all applied entries. It first flushes the write buffer, so that view() can
// iterate over the state file alone.
//
// An open transaction can delay writes, so view() must not wait for clients or other nodes. If it hits a corrupt
// page, the FSM stops, and that error replaces the result of view().
func (f *FSM) read(view func(tx *readTx) error) (err error) {
	defer func() { f.stopIfCorrupt(err) }()

	// changeState holds writeMu, so no entry is applied between the flush and the start of the transaction.
	//
	// Any error that its function returns stops the FSM. That is right for a failed flush, but not for a failure to
	// start the transaction, which is therefore passed out in beginErr.
	var (
		file     *stateFile
		tx       readTx
		beginErr error
	)
	err = f.changeState(func() error {
		if err := f.flushLocked(); err != nil {
			return err
		}
		file, beginErr = f.acquireFile() // keeps the file open until releaseFile
		if beginErr == nil {
			tx.file, beginErr = file.store.begin()
			tx.buffered = newRows() // empty after the flush
			tx.meta = f.applied.latest()
		}
		return nil
	})
	if err != nil {
		return err
	}

	if file == nil { // the FSM is closed
		return beginErr
	}
	defer f.releaseFile(file)

	if beginErr != nil {
		return beginErr
	}
	defer tx.file.close()
	err = view(&tx)
	return cmp.Or(tx.file.err, err)
}
