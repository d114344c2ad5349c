package wal_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests damage a copy of an intact log, and expect Scan to notice. A log consists of segment files, in which
// each record takes whole blocks of one sector, and the marker file "mark", which names a recent record.
// For example, this flips the lowest bit of byte 30 in the first segment:
//
//	o := newOriginal(t)
//	o.mustReject(t, o.changed(segment(1), flipBit(30, 0)), "a description for the failure")
//
// A record is "torn" if a crash has left only some of its blocks. That is not corruption if it is the last record, and
// the marker names an older one.
//
// harness_test.go has these helpers, where w, of type written, lists the payloads that a log should have:
//
//	l, w := create(t, disk)     creates a log with one record
//	w, at = w.add(t, l, size)   appends a record, and returns its position
//	f, err := w.scan(disk)      fails if a record differs from w; f.view is the result of Scan, and f.first and f.last
//	                            are the numbers of the records that it has found

// original is a closed log with several segments, and short and long records. last is the
// byte range of the last record in its file.
type original struct {
	written
	files map[string][]byte
	last  struct {
		name     string
		from, to int
	}
	// earlier holds the content of the files after each append.
	earlier []map[string][]byte
}

func contents(m *memFS) map[string][]byte {
	files := map[string][]byte{}
	for name, f := range m.copied().names {
		files[name] = f.written
	}
	return files
}

func newOriginal(t *testing.T) *original {
	t.Helper()
	disk := newMemFS()
	l, w := create(t, disk)
	o := &original{}
	for _, size := range []int{10, 3000, 20_000, 500, 20_000, 9000, 40_000, 30, 40, 2500} {
		var at wal.PayloadPosition
		w, at = w.add(t, l, size)
		o.last.name = fmt.Sprintf("%08d.seg", at.Segment)
		// Convert the payload's position to the record's range in the file.
		const contentPerBlock, recordHeader = 492, 12 // in bytes
		firstBlock := int(at.Offset-recordHeader) / contentPerBlock
		blocks := (size + recordHeader + contentPerBlock - 1) / contentPerBlock // rounded up
		o.last.from = firstBlock * sector
		o.last.to = o.last.from + blocks*sector
		o.earlier = append(o.earlier, contents(disk))
	}
	require.NoError(t, l.Close())
	o.written = w
	o.files = contents(disk)
	delete(o.files, segment(3)) // it has no records, so it may be missing
	return o
}

// with returns a file system with the original files, modified by change.
func (o *original) with(change func(files map[string][]byte)) *memFS {
	files := maps.Clone(o.files)
	change(files)
	m := newMemFS()
	for name, content := range files {
		m.put(name, content)
	}
	return m
}

// changed returns a file system in which change has modified a copy of one file.
func (o *original) changed(name string, change func([]byte) []byte) *memFS {
	return o.with(func(files map[string][]byte) { files[name] = change(slices.Clone(files[name])) })
}

// The following functions return changes for [original.changed]. All offsets are in bytes.

func flipBit(at, bit int) func([]byte) []byte {
	return func(b []byte) []byte {
		b[at] ^= 1 << bit
		return b
	}
}

func zeroRange(from, to int) func([]byte) []byte { return overwrite(from, make([]byte, to-from)) }

func overwrite(at int, data []byte) func([]byte) []byte {
	return func(b []byte) []byte {
		copy(b[at:], data)
		return b
	}
}

func truncateAt(size int) func([]byte) []byte {
	return func(b []byte) []byte { return b[:size] }
}

// mustReject fails the test unless Scan detects corruption and returns only intact records.
func (o *original) mustReject(t *testing.T, m *memFS, format string, args ...any) {
	t.Helper()
	f, err := o.scan(m)
	if err != nil || f.view.Corruption == nil || f.view.Corruption.Name == "" {
		t.Errorf("%s: Scan() = %v, %+v; want corruption", fmt.Sprintf(format, args...), err, f.view)
	}
	if _, err := wal.Open(f.view); err == nil {
		t.Errorf("%s: Open succeeded, want an error", fmt.Sprintf(format, args...))
	}
}

func TestScanAcceptsIntactLog(t *testing.T) {
	o := newOriginal(t)
	f, err := o.scan(o.with(func(map[string][]byte) {}))
	require.NoError(t, err)
	assert.Nil(t, f.view.Corruption)
	assert.True(t, f.view.Newest, "the newest record was read")
	assert.EqualValues(t, len(o.written), f.last, "last record")
	assert.Len(t, o.files, 3, "two segments and the marker")
}

func TestScanDetectsBitFlip(t *testing.T) {
	o := newOriginal(t)
	for name, content := range o.files {
		// The stride hits different offsets within successive blocks.
		for at := 0; at < len(content); at += 211 * testsize.Pick(1, 8) {
			bit := at % 8
			o.mustReject(t, o.changed(name, flipBit(at, bit)), "bit %d of %d in %s", bit, at, name)
		}
	}
}

func TestScanDetectsBitFlipInEmptySegment(t *testing.T) {
	o := &original{}
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		synctest.Wait() // wait for the next segment to be preallocated
		require.NoError(t, l.Close())
		o.written = w
		o.files = contents(disk)
	})
	// Three offsets in the header block, one in the first unused block, and the segment's last byte.
	for _, at := range []int{0, 3, 25, 600, 128<<10 - 1} {
		o.mustReject(t, o.changed(segment(2), flipBit(at, 0)), "bit 0 of %d", at)
	}
}

func TestScanDetectsWrongFileSize(t *testing.T) {
	o := newOriginal(t)
	for name, content := range o.files {
		for size := 0; size < len(content); size += 1 + len(content)/testsize.Pick(61, 13) {
			o.mustReject(t, o.changed(name, truncateAt(size)), "%s truncated at %d", name, size)
		}
		o.mustReject(t, o.changed(name, func(b []byte) []byte { return append(b, make([]byte, sector)...) }),
			"%s is longer", name)
	}
}

func TestScanDetectsMissingFile(t *testing.T) {
	o := newOriginal(t)
	for name := range o.files {
		m := o.with(func(files map[string][]byte) { delete(files, name) })
		f, err := o.scan(m)
		if name != segment(1) {
			o.mustReject(t, m, "without %s", name)
			continue
		}
		// A log without its oldest segment looks as if it had been truncated on purpose. Only the caller of Scan knows
		// which records it needs.
		if err != nil || f.first == 1 {
			t.Errorf("without %s: first record = %d, %v; want more than 1", name, f.first, err)
		}
	}
}

func segment(number int) string { return fmt.Sprintf("%08d.seg", number) }

func TestScanDetectsZeroedBlocks(t *testing.T) {
	o := newOriginal(t)
	for name, content := range o.files {
		for from := 0; from < len(content); from += testsize.Pick(1, 9) * sector {
			for _, n := range []int{1, 2, 9, 1000} {
				to := min(from+n*sector, len(content))
				if bytes.Equal(content[from:to], make([]byte, to-from)) {
					continue
				}
				o.mustReject(t, o.changed(name, zeroRange(from, to)), "%s zero from %d to %d", name, from, to)
			}
		}
	}
}

func TestScanDetectsMisplacedBlocks(t *testing.T) {
	o := newOriginal(t)
	r := rand.New(rand.NewPCG(1, 1))
	names := slices.Sorted(maps.Keys(o.files))
	pick := func() (string, int) {
		name := names[r.IntN(len(names))]
		return name, r.IntN(len(o.files[name])/sector) * sector
	}
	for range testsize.Pick(1000, 100) {
		from, at := pick()
		to, targetAt := pick()
		block := o.files[from][at : at+sector]
		if bytes.Equal(block, o.files[to][targetAt:targetAt+sector]) {
			continue
		}
		m := o.changed(to, overwrite(targetAt, block))
		o.mustReject(t, m, "block at %d of %s copied to %d of %s", at, from, targetAt, to)
	}
}

// A corrupt last segment may have held the newest record, so Scan must not claim to have read it.
func TestScanDetectsCorruptLastSegment(t *testing.T) {
	o := newOriginal(t)
	o.files["mark"] = o.earlier[0]["mark"] // an old marker, as after a crash
	o.mustReject(t, o.changed(o.last.name, truncateAt(o.last.from)), "truncated before the last record")
	o.mustReject(t, o.changed(o.last.name, flipBit(30, 0)), "without its first block")
}

// A disk that loses a write leaves a stale block. The test takes each block that has changed since an earlier append,
// and puts its earlier content back: once alone, and once with the rest of its file. Both are corruption.
func TestScanDetectsLostWrites(t *testing.T) {
	o := newOriginal(t)
	staleBlocks := 0
	for i, earlier := range o.earlier {
		record := i + 2 // create has written record 1
		for name, old := range earlier {
			if o.files[name] == nil {
				continue
			}
			for at := 0; at < len(old); at += sector {
				if name == "mark" || bytes.Equal(old[at:at+sector], o.files[name][at:at+sector]) {
					continue
				}
				staleBlocks++
				if staleBlocks%testsize.Pick(1, 10) != 0 {
					continue
				}
				o.mustReject(t, o.changed(name, overwrite(at, old[at:at+sector])),
					"block at %d of %s as after record %d", at, name, record)
				o.mustReject(t, o.changed(name, overwrite(at, old[at:])),
					"%s from %d as after record %d", name, at, record)
			}
		}
	}
	if staleBlocks < 200 {
		t.Errorf("found %d stale blocks to test, want at least 200", staleBlocks)
	}
}

// The other log has the same records, but another random ID, on which the checksums of its blocks depend.
func TestScanDetectsFilesOfAnotherLog(t *testing.T) {
	o := newOriginal(t)
	other := newOriginal(t)
	for name := range o.files {
		o.mustReject(t, o.with(func(files map[string][]byte) { files[name] = other.files[name] }),
			"%s of another log", name)
	}
	for at := o.last.from; at < o.last.to; at += sector {
		m := o.changed(o.last.name, overwrite(at, other.files[o.last.name][at:at+sector]))
		o.mustReject(t, m, "block at %d of another log", at)
	}
}

// After a crash the marker lags, and the last record can be torn. Anything else is corruption.
func TestScanAllowsOnlyLastRecordToBeTorn(t *testing.T) {
	o := newOriginal(t)
	o.files["mark"] = o.earlier[0]["mark"] // an old marker, as after a crash
	complete := o.written[:len(o.written)-1]
	blocks := (o.last.to - o.last.from) / sector
	// Each bit of lost stands for a block of the last record that the crash has kept from being written.
	for lost := 1; lost < 1<<blocks; lost += testsize.Pick(1, 5) {
		m := o.changed(o.last.name, func(b []byte) []byte {
			for i := range blocks {
				if lost&(1<<i) != 0 {
					at := o.last.from + i*sector
					clear(b[at : at+sector])
				}
			}
			return b
		})
		f, err := complete.scan(m)
		require.NoError(t, err)
		if f.view.Corruption != nil || f.last != uint64(len(complete)) {
			t.Fatalf("without blocks %b: last record = %d, corruption: %v; want only the torn record dropped",
				lost, f.last, f.view.Corruption)
		}
		l, err := wal.Open(f.view)
		require.NoError(t, err)
		rewritten := slices.Clip(complete)
		for range 3 { // overwrite the torn record
			rewritten, _ = rewritten.add(t, l, 600)
		}
		require.NoError(t, l.Close())
		l, err = rewritten.open(m.copied())
		require.NoError(t, err)
		require.NoError(t, l.Close())
	}

	// A crash cannot lose a block of an earlier record, or change a bit of the last one.
	for at := sector; at < o.last.from; at += sector {
		m := o.changed(o.last.name, zeroRange(at, at+sector))
		o.mustReject(t, m, "zero at %d, before the last record at %d", at, o.last.from)
	}
	for at := o.last.from; at < o.last.to; at += testsize.Pick(11, 101) {
		o.mustReject(t, o.changed(o.last.name, flipBit(at, 2)), "bit 2 of %d in the last record", at)
	}
}

// After a crash, an incomplete record is zeroed and replaced. If the disk loses those writes, blocks of the old record
// reappear, each with a valid checksum. To produce such blocks, the test continues one log in two ways:
//
//	block    0        1, 2             3              4 to 6        7
//	stale    header   common records   short record   long record
//	o        header   common records   another one    another one   "the end"
//
// It then copies blocks of stale into o, which Scan must detect.
func TestScanDetectsStaleReplacedRecord(t *testing.T) {
	disk := newMemFS()
	l, w := create(t, disk)
	w, _ = w.add(t, l, 100)
	secondDisk := disk.copied()

	// Write the stale version.
	staleRecords := [][]byte{[]byte("a record that is cut off"), bytes.Repeat([]byte("cut off"), 150)}
	for _, p := range staleRecords {
		_, err := l.Append(p)
		require.NoError(t, err)
	}
	stale := contents(disk)
	require.NoError(t, l.Close())

	// Write the version o. unmarked is the same log without "the end", and with an old marker, as after a crash.
	l, err := w.open(secondDisk)
	require.NoError(t, err)
	o, unmarked := &original{}, &original{}
	oldMarker := contents(secondDisk)["mark"]
	o.written = append(slices.Clip(w), []byte("a record that replaces it"), bytes.Repeat([]byte("replaced"), 140),
		[]byte("the end"))
	for _, p := range o.written[len(w):] {
		unmarked.files = contents(secondDisk) // ends up as the files before the last append
		_, err := l.Append(p)
		require.NoError(t, err)
	}
	require.NoError(t, l.Close())
	o.files = contents(secondDisk)
	unmarked.files["mark"] = oldMarker
	intact := o.changed(segment(1), func(b []byte) []byte { return b })
	if f, err := o.scan(intact); err != nil || f.view.Corruption != nil {
		t.Fatalf("Scan(intact log) = %v, %v; want no corruption", f.view.Corruption, err)
	}

	wantDetected := func(log *original, firstBlock, lastBlock int) {
		t.Helper()
		from := firstBlock * sector
		to := (lastBlock + 1) * sector
		m := log.changed(segment(1), overwrite(from, stale[segment(1)][from:to]))
		view, err := wal.Scan(m, func(wal.ScannedRecord) error { return nil })
		require.NoError(t, err)
		assert.NotNil(t, view.Corruption, "stale blocks %d to %d were not detected", firstBlock, lastBlock)
	}
	wantDetected(o, 3, 3) // the short record
	for first := 4; first <= 6; first++ {
		for last := first; last <= 6; last++ {
			wantDetected(o, first, last) // any part of the long record
		}
	}
	wantDetected(unmarked, 5, 5) // within the last record, where it must not pass for a torn write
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
	const blocks = 3 // per record
	o.mustReject(t, o.with(func(files map[string][]byte) {
		used := len(bytes.TrimRight(files[segment(1)], "\x00"))
		end := (used + sector - 1) / sector * sector // rounded up to a block
		clear(files[segment(1)][end-blocks*sector : end])
		clear(files[segment(2)][2*sector : 3*sector]) // the middle of its first record
	}), "the last record of a segment is lost, and the first of the next is unfinished")
}
