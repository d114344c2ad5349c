package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// payload returns the payload of a record, with size bytes or a few more.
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

// written has the expected payloads of a log's records, from record 1 on.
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

// add appends a record of size bytes and returns the log after it.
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
	return append(w[:len(w):len(w)], p), at
}

// scanResult is the result of reading a log.
type scanResult struct {
	view        *wal.ScannedLog
	first, last uint64
}

// scan reads a whole log, and returns an error if a record is not what was written.
func (w written) scan(files wal.FS) (scanResult, error) {
	var f scanResult
	var mismatch error
	view, err := wal.Scan(files, func(r wal.ScannedRecord) error {
		if f.first == 0 {
			f.first = r.Number
		}
		if r.Number <= f.last || r.Number > uint64(len(w)) || !bytes.Equal(r.Payload, w[r.Number-1]) {
			mismatch = errors.Join(mismatch, fmt.Errorf("after record %d: unexpected record %d: %.40q", f.last, r.Number, r.Payload))
		}
		f.last = r.Number
		return nil
	})
	if err != nil {
		return f, err
	}
	f.view = view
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
