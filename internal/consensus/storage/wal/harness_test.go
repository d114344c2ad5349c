package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// payload returns the content for the record with that number: a text that names the record, and then a pattern that
// depends on the number and the position, so that misplaced bytes are noticed. It has size bytes, or a few more.
func payload(number uint64, size int) []byte {
	b := fmt.Appendf(make([]byte, 0, size+64), "record %d of %d bytes ", number, size)
	begin := len(b)
	for i := 0; len(b) < size && i < 1<<16; i++ {
		b = append(b, byte(number)+byte(i>>8), byte(i))
	}
	for len(b) < size { // repeat the pattern
		b = append(b, b[begin:min(len(b), begin+size-len(b))]...)
	}
	return b
}

// written is what a test has written to a log, and so expects to read back. Element 0 is the payload of record 1.
type written [][]byte

// create creates a log with one record, and opens it.
func create(t *testing.T, files wal.FS) (*wal.Log, written) {
	t.Helper()
	w := written{payload(1, 30)}
	require.NoError(t, wal.Create(files, w[0]))
	l, err := w.open(files)
	require.NoError(t, err)
	return l, w
}

// add appends a record of size bytes to l, and reads it back. It returns a copy of w with that record, and the position
// of its payload.
func (w written) add(t *testing.T, l *wal.Log, size int) (written, wal.PayloadPosition) {
	t.Helper()
	p := payload(uint64(len(w)+1), size)
	at, err := l.Append(p)
	require.NoError(t, err)
	got, err := l.Read(at, len(p))
	require.NoError(t, err)
	if !bytes.Equal(got, p) {
		t.Errorf("Read(record %d) = %q, want the appended payload", len(w)+1, got)
	}
	return append(slices.Clip(w), p), at
}

// scanResult is the result of reading a log.
type scanResult struct {
	view        *wal.ScannedLog
	first, last uint64 // the numbers of the first and the last record that was read
}

// scan reads a whole log, and returns an error if a record is not what was written.
func (w written) scan(files wal.FS) (scanResult, error) {
	var f scanResult
	var mismatch error
	view, err := wal.Scan(files, func(r wal.ScannedRecord) error {
		if f.first == 0 {
			f.first = r.Number
		}
		expectedNumber := f.last < r.Number && r.Number <= uint64(len(w))
		if !expectedNumber || !bytes.Equal(r.Payload, w[r.Number-1]) {
			mismatch = errors.Join(mismatch, fmt.Errorf("after record %d: unexpected record %d: %.40q", f.last, r.Number, r.Payload))
		}
		f.last = r.Number
		return nil
	})
	if err != nil {
		return f, err
	}
	f.view = view
	// Newest is the log's claim that no later record can have been lost.
	if view.Newest && f.last != uint64(len(w)) {
		mismatch = errors.Join(mismatch, fmt.Errorf("newest record = %d, want %d", f.last, len(w)))
	}
	return f, mismatch
}

// open opens a log, and fails unless all records are intact.
func (w written) open(files wal.FS) (*wal.Log, error) {
	f, err := w.scan(files)
	if err != nil {
		return nil, err
	}
	if f.view.Corruption != nil || f.last != uint64(len(w)) {
		return nil, errors.Join(fmt.Errorf("last record = %d, want %d; corruption: %v", f.last, len(w), f.view.Corruption), f.view.Close())
	}
	return wal.Open(f.view)
}
