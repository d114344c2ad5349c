package wal_test

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// The helpers are described in log_test.go. The field free of a memFS is the free space of the simulated disk.

// If there is no space for a new segment, Preallocate fails with nothing changed, short records
// can still be appended, and everything works again when there is space.
func TestPreallocateOnFullDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		synctest.Wait() // a segment is ready

		// Fill the disk, and append until the segments that already exist are used up.
		disk.set(func(m *memFS) { m.free = 0 })
		for {
			err := l.Preallocate(1000)
			if errors.Is(err, syscall.ENOSPC) {
				break
			}
			require.NoError(t, err)
			w, _ = w.add(t, l, 1000)
		}
		if len(w) < 100 || !errors.Is(l.Preallocate(1000), syscall.ENOSPC) {
			t.Errorf("appended %d records, want at least 100 and then ENOSPC", len(w))
		}

		// The remaining space must hold 20 short records, such as votes. vote appends one without calling Preallocate.
		vote := func() error {
			p := payload(uint64(len(w)+1), 30)
			_, err := l.Append(p)
			if err == nil {
				w = append(w[:len(w):len(w)], p)
			}
			return err
		}
		for range 20 {
			require.NoError(t, vote())
		}

		// Free some space, at first too little for a segment of the usual size.
		disk.set(func(m *memFS) { m.free = 100 << 10 })
		require.NoError(t, l.Preallocate(1000))
		for range 200 {
			w, _ = w.add(t, l, 30)
			require.NoError(t, vote())
			disk.set(func(m *memFS) { m.free = 10 << 20 })
		}
		require.NoError(t, l.Close())
		l, err := w.open(disk)
		require.NoError(t, err)
		require.NoError(t, l.Close())
	})
}

func TestPreallocateReservesSpaceForShortRecords(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		disk := newMemFS()
		l, w := create(t, disk)
		synctest.Wait()
		require.NoError(t, l.Preallocate(150_000))
		disk.set(func(m *memFS) { m.free = 0 })
		w, _ = w.add(t, l, 150_000)
		for range 20 {
			w, _ = w.add(t, l, 30)
		}
		require.NoError(t, l.Close())
		l, err := w.open(disk)
		require.NoError(t, err)
		require.NoError(t, l.Close())
	})
}
