package wal_test

import (
	"errors"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// A log consists of segment files and a marker file, "mark". The marker names a recent durable record, so that the loss
// of records at the end of the log can be detected. The tests use these helpers from other files:
//
//	memFS              a simulated disk, which counts its operations and can fail them; disk.set locks it for a change
//	create(t, disk)    a log l with one record, and w, the list of its expected payloads
//	w.add(t, l, size)  appends a record, reads it back, and returns the longer list and the record's position
//	w.scan(disk)       compares the log on a disk with w; the field view of its result is what wal.Scan reports

var errInjected = errors.New("input/output error")

// failAt fails each operation op.
func failAt(op string) func(string) error {
	return func(current string) error {
		if current == op {
			return errInjected
		}
		return nil
	}
}

func TestAppendCostsOneWriteAndOneSync(t *testing.T) {
	disk := newMemFS()
	bubble.Test(t, func(t *testing.T) {
		l, w := create(t, disk)
		time.Sleep(time.Second)
		synctest.Wait()
		disk.set(func(m *memFS) { clear(m.count) })
		w.add(t, l, 5000)
		// The third kind of operation is the read by w.add.
		if count := disk.counted(); count["write"] != 1 || count["sync"] != 1 || len(count) != 3 {
			t.Errorf("operations = %v, want 1 write, 1 sync and a read", count)
		}

		// The marker is written and synced later, in the background.
		time.Sleep(time.Second)
		synctest.Wait()
		if count := disk.counted(); count["write"] != 2 || count["sync"] != 2 {
			t.Errorf("operations = %v, want 2 writes and 2 syncs", count)
		}
		require.NoError(t, l.Close())
	})
}

// The marker lags by at most maxMarkerDelay, even under continuous appends.
//
// A record of one block is appended every 10 ms, so the marker is at most 20 records behind. The loss of the
// last 3 goes unnoticed, but that of 25 or more must be detected.
func TestMarkerLagIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		for range 85 { // in one segment
			w, _ = w.add(t, l, 10)
			time.Sleep(10 * time.Millisecond)
		}
		diskCopy := disk.copied()
		require.NoError(t, l.Close())
		withoutLast := func(records int) *memFS {
			m := newMemFS()
			for name, f := range diskCopy.names {
				m.put(name, f.written)
			}
			content := m.names[segment(1)].written
			// The segment has a header block, and then one block per record.
			end := (1 + len(w)) * sector
			clear(content[end-records*sector : end])
			return m
		}
		if f, err := w[:len(w)-3].scan(withoutLast(3)); err != nil || f.view.Corruption != nil {
			t.Errorf("Scan() without the last 3 records = %v, %v; want no corruption", f.view.Corruption, err)
		}
		for _, n := range []int{25, 60, 80} {
			if f, err := w.scan(withoutLast(n)); err != nil || f.view.Corruption == nil {
				t.Errorf("loss of %d records was not detected; error: %v", n, err)
			}
		}
	})
}

func TestAppendFailureStopsWrites(t *testing.T) {
	for _, failing := range []string{"write", "sync"} {
		bubble.Test(t, func(t *testing.T) {
			disk := newMemFS()
			l, w := create(t, disk)
			synctest.Wait()
			w.add(t, l, 100)
			disk.set(func(m *memFS) { m.fail = failAt(failing) })
			if _, err := l.Append([]byte("x")); !errors.Is(err, errInjected) {
				t.Errorf("Append() = %v, want the injected error", err)
			}
			disk.set(func(m *memFS) { m.fail = nil })
			disk.set(func(m *memFS) { clear(m.count) })
			if _, err := l.Append([]byte("x")); !errors.Is(err, errInjected) {
				t.Errorf("Append() = %v, want the injected error", err)
			}
			require.NoError(t, l.Close())
			if disk.counted()["write"] > 0 {
				t.Errorf("log wrote after a failed %s", failing)
			}
		})
	}
}

func TestMarkerFailureStopsWrites(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		synctest.Wait()
		w.add(t, l, 100)
		disk.set(func(m *memFS) { m.fail = failAt("sync") })
		time.Sleep(time.Second)
		synctest.Wait()
		disk.set(func(m *memFS) { m.fail = nil })
		if _, err := l.Append([]byte("x")); !errors.Is(err, errInjected) {
			t.Errorf("Append() = %v, want the injected error", err)
		}
		require.NoError(t, l.Close())
	})
}

func TestTruncatedSegmentsAreDeletedInOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		var at wal.PayloadPosition
		var first wal.PayloadPosition
		for at.Segment < 5 {
			w, at = w.add(t, l, 40_000)
			if first.Segment == 0 {
				first = at
			}
		}
		synctest.Wait()
		before := l.Bytes()

		// Segments 1 to 3 are removed one at a time, each durably before the next.
		var operations []string
		disk.set(func(m *memFS) { m.before = func(op string) { operations = append(operations, op) } })
		l.TruncateBefore(4)
		l.TruncateBefore(2) // a lower number has no effect
		synctest.Wait()
		disk.set(func(m *memFS) { m.before = nil })
		want := []string{"remove", "sync names", "remove", "sync names", "remove", "sync names"}
		if !slices.Equal(operations, want) {
			t.Errorf("operations = %q, want %q", operations, want)
		}
		names, err := disk.List()
		require.NoError(t, err)
		slices.Sort(names)
		// Segment 5 is in use, and segment 6 is preallocated.
		if want := []string{segment(4), segment(5), segment(6), "mark"}; !slices.Equal(names, want) {
			t.Errorf("files = %v, want %v", names, want)
		}
		// Segments double in size, from 64 KiB.
		if freed := before - l.Bytes(); freed != (64+128+256)<<10 {
			t.Errorf("truncation freed %d bytes, want 448 KiB", freed)
		}
		if _, err := l.Read(first, 10); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Read(truncated record) = %v, want ErrNotExist", err)
		}

		// In a copy of the files, erase all of segment 4 but its header. That must count as corruption, and not be
		// mistaken for a further truncation.
		emptied := &original{written: w, files: contents(disk)}
		clear(emptied.files[segment(4)][sector:])
		noFurtherChange := func(map[string][]byte) {}
		emptied.mustReject(t, emptied.with(noFurtherChange), "without the first records")

		// Truncating beyond the end keeps the segment in use.
		l.TruncateBefore(99)
		synctest.Wait()
		w, _ = w.add(t, l, 10)
		require.NoError(t, l.Close())
		f, err := w.scan(disk)
		require.NoError(t, err)
		if f.view.Corruption != nil || f.last != uint64(len(w)) {
			t.Errorf("last record = %d, want %d; corruption: %v", f.last, len(w), f.view.Corruption)
		}
	})
}

func TestSegmentsGrowForLargeRecords(t *testing.T) {
	disk := newMemFS()
	l, w := create(t, disk)
	if !testing.Short() {
		w, _ = w.add(t, l, 20<<20)
	}
	w, _ = w.add(t, l, 9<<20)
	w, _ = w.add(t, l, 10)
	w, _ = w.add(t, l, 64<<10)
	require.NoError(t, l.Close())
	l, err := w.open(disk)
	require.NoError(t, err)
	if size := l.Bytes(); size > 60<<20 {
		t.Errorf("Bytes() = %d, want at most 60 MiB", size)
	}
	require.NoError(t, l.Close())
}

// Reads can be concurrent with appends and deletions.
func TestReadsAndAppendsAreConcurrent(t *testing.T) {
	dir := t.TempDir() + "/log"
	files, err := wal.CreateDir(dir)
	require.NoError(t, err)
	l, w := create(t, files)
	type record struct {
		at   wal.PayloadPosition
		text string
	}
	var newest atomic.Pointer[record]
	var readers sync.WaitGroup
	stop := make(chan struct{})
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				r := newest.Load()
				if r == nil {
					continue
				}
				b, err := l.Read(r.at, len(r.text))
				if errors.Is(err, fs.ErrNotExist) {
					continue // truncated meanwhile
				}
				if err != nil || string(b) != r.text {
					t.Errorf("Read() = %q, %v; want %q", b, err, r.text)
					return
				}
			}
		})
	}
	for range 60 {
		var at wal.PayloadPosition
		w, at = w.add(t, l, 7000)
		newest.Store(&record{at, string(w[len(w)-1])})
		l.TruncateBefore(at.Segment)
	}
	close(stop)
	readers.Wait()
	require.NoError(t, l.Close())
}

func TestDirLocking(t *testing.T) {
	dir := t.TempDir() + "/log"
	created, err := wal.CreateDir(dir)
	require.NoError(t, err)
	require.NoError(t, wal.Create(created, []byte("first")))
	writer, err := wal.OpenDir(dir)
	require.NoError(t, err)
	if _, err := wal.OpenDir(dir); !errors.Is(err, wal.ErrInUse) {
		t.Errorf("second OpenDir() = %v, want ErrInUse", err)
	}
	if _, err := wal.OpenDirReadOnly(dir); !errors.Is(err, wal.ErrInUse) {
		t.Errorf("OpenDirReadOnly() with a writer = %v, want ErrInUse", err)
	}
	require.NoError(t, writer.Close())
	first, err := wal.OpenDirReadOnly(dir)
	require.NoError(t, err)
	second, err := wal.OpenDirReadOnly(dir)
	require.NoError(t, err)
	if _, err := wal.OpenDir(dir); !errors.Is(err, wal.ErrInUse) {
		t.Errorf("OpenDir() with readers = %v, want ErrInUse", err)
	}
	require.NoError(t, errors.Join(first.Close(), second.Close()))
	if _, err := wal.OpenDir(dir + "/nothing"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("OpenDir(missing directory) = %v, want ErrNotExist", err)
	}
}
