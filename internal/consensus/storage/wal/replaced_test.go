package wal_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// After a crash, an incomplete record is zeroed and replaced. If the disk loses that write, the
// old record has valid checksums.
func TestScanDetectsStaleReplacedRecord(t *testing.T) {
	disk := newMemFS()
	l, w := create(t, disk)
	w, _ = w.add(t, l, 100)
	before := disk.copied()
	cut := append(w[:len(w):len(w)], []byte("a record that is cut off"), bytes.Repeat([]byte("cut off"), 150))
	for _, p := range cut[len(w):] {
		_, err := l.Append(p)
		require.NoError(t, err)
	}
	replaced := contents(disk)
	require.NoError(t, l.Close())
	l, err := w.open(before)
	require.NoError(t, err)
	o, unmarked := &original{}, &original{}
	mark := contents(before)["mark"]
	o.written = append(w[:len(w):len(w)], []byte("a record that replaces it"), bytes.Repeat([]byte("replaced"), 140), []byte("the end"))
	for _, p := range o.written[len(w):] {
		unmarked.files = contents(before)
		_, err := l.Append(p)
		require.NoError(t, err)
	}
	require.NoError(t, l.Close())
	o.files = contents(before)
	unmarked.files["mark"] = mark
	whole := o.changed(segment(1), func(b []byte) []byte { return b })
	if f, err := o.scan(whole); err != nil || f.view.Corruption != nil {
		t.Fatalf("Scan(intact log) = %v, %v; want no corruption", f.view.Corruption, err)
	}
	for at := 3 * sector; at < 7*sector; at += sector {
		for _, blocks := range []int{1, 2, 3} {
			if at+blocks*sector > 7*sector || at < 4*sector && blocks > 1 {
				continue
			}
			end := at + blocks*sector
			tried := []*original{o}
			if at == 5*sector && blocks == 1 { // within the last record, which the marker does not have yet
				tried = append(tried, unmarked)
			}
			for _, o := range tried {
				m := o.changed(segment(1), func(b []byte) []byte { copy(b[at:end], replaced[segment(1)][at:]); return b })
				view, err := wal.Scan(m, func(wal.ScannedRecord) error { return nil })
				require.NoError(t, err)
				if view.Corruption == nil {
					t.Errorf("stale blocks %d to %d were not detected", at/sector, end/sector)
				}
			}
		}
	}
}

// A lost record at the end of a segment is corruption, even if the next segment starts with a torn
// record.
func TestScanDetectsLostRecordBeforeTornRecord(t *testing.T) {
	disk := newMemFS()
	l, w := create(t, disk)
	mark := contents(disk)["mark"]
	var at wal.PayloadPosition
	for at.Segment < 2 {
		w, at = w.add(t, l, 1200)
	}
	require.NoError(t, l.Close())
	o := &original{written: w, files: contents(disk)}
	o.files["mark"] = mark
	const blocks = 3
	o.mustReject(t, o.with(func(files map[string][]byte) {
		end := (len(bytes.TrimRight(files[segment(1)], "\x00")) + sector - 1) / sector * sector
		clear(files[segment(1)][end-blocks*sector : end])
		clear(files[segment(2)][2*sector : 3*sector])
	}), "the last record of a segment is lost, and the first of the next is unfinished")
}
