package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// payload returns the payload of a record, with size bytes or a few more.
func payload(number uint64, size int) []byte {
	b := fmt.Appendf(make([]byte, 0, size+64), "record %d of %d bytes ", number, size)
	begin := len(b)
	for i := 0; len(b) < size && i < 1<<16; i++ {
		b = append(b, byte(number)+byte(i>>8), byte(i))
	}
	for len(b) < size { // the same over again
		b = append(b, b[begin:min(len(b), begin+size-len(b))]...)
	}
	return b
}

// written has the expected payloads of a log's records, from record 1 on.
type written [][]byte

// create creates a log with one record, and opens it.
func create(t *testing.T, files wal.FS) (*wal.Log, written) {
	t.Helper()
	w := written{payload(1, 30)}
	must(t, wal.Create(files, w[0]))
	l, err := w.open(files)
	must(t, err)
	return l, w
}

// add appends a record of size bytes and returns the log after it.
func (w written) add(t *testing.T, l *wal.Log, size int) (written, wal.PayloadPosition) {
	t.Helper()
	p := payload(uint64(len(w)+1), size)
	at, err := l.Append(p)
	must(t, err)
	got, err := l.Read(at, len(p))
	must(t, err)
	if !bytes.Equal(got, p) {
		t.Errorf("record %d is read as %q", len(w)+1, got)
	}
	return append(w[:len(w):len(w)], p), at
}

// found is the result of reading a log.
type found struct {
	view        *wal.ScannedLog
	first, last uint64
}

// scan reads a whole log, and returns an error if a record is not what was written.
func (w written) scan(files wal.FS) (found, error) {
	var f found
	var wrong error
	view, err := wal.Scan(files, func(r wal.ScannedRecord) error {
		if f.first == 0 {
			f.first = r.Number
		}
		if r.Number <= f.last || r.Number > uint64(len(w)) || !bytes.Equal(r.Payload, w[r.Number-1]) {
			wrong = errors.Join(wrong, fmt.Errorf("after %d comes record %d: %.40q", f.last, r.Number, r.Payload))
		}
		f.last = r.Number
		return nil
	})
	if err != nil {
		return f, err
	}
	f.view = view
	if view.Newest && f.last != uint64(len(w)) {
		wrong = errors.Join(wrong, fmt.Errorf("record %d is said to be the newest of %d", f.last, len(w)))
	}
	return f, wrong
}

// open opens a log that has to be intact up to the last record.
func (w written) open(files wal.FS) (*wal.Log, error) {
	f, err := w.scan(files)
	if err != nil {
		return nil, err
	}
	if f.view.Corruption != nil || f.last != uint64(len(w)) {
		return nil, errors.Join(fmt.Errorf("record %d of %d is the last, damage %v", f.last, len(w), f.view.Corruption), f.view.Close())
	}
	return wal.Open(f.view)
}
