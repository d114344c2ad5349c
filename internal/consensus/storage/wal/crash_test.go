package wal_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests run a log on memFS, a simulated disk that knows which writes have been synced. disk.crash returns what a
// power failure could leave of it, and disk.copied what a killed process would. w, of type written, lists the payloads
// that the log should have, and w.scan compares a disk with that list.

// image is a disk as a power failure could leave it, and the range of records that it must still have.
type image struct {
	*memFS
	op           string // the disk operation that was about to start
	acknowledged uint64 // the last record whose Append had returned
	needed       uint64 // the first record that the test had not asked the log to delete
}

// crashes collects images. The test keeps acknowledged and needed up to date, and take copies them into each image.
type crashes struct {
	r                    *rand.Rand
	acknowledged, needed atomic.Uint64
	images               []image
}

// take adds an image of m.
func (c *crashes) take(m *memFS, op string) {
	c.images = append(c.images, image{
		memFS:        m.crash(c.r),
		op:           op,
		acknowledged: c.acknowledged.Load(),
		needed:       c.needed.Load(),
	})
}

// The test writes a log, and takes an image before every operation that changes the disk. In each image, all
// acknowledged records must exist, and the record that was being written must exist completely or not at all.
func TestCrashLosesNoAcknowledgedRecord(t *testing.T) {
	images := 0
	for seed := range testsize.Pick(5, 1) {
		bubble.Test(t, func(t *testing.T) {
			w, c := runWithCrashes(t, uint64(seed))
			for i, img := range c.images {
				var recoveryCrashes *crashes
				if i%testsize.Pick(4, 60) == 0 { // also crash during recovery
					recoveryCrashes = &crashes{r: c.r}
				}
				if err := w.checkCrash(img, recoveryCrashes); err != nil {
					t.Errorf("seed %d, image %d, before %s, %d acknowledged: %v",
						seed, i, img.op, img.acknowledged, err)
				}
			}
			images += len(c.images)
		})
	}
	t.Logf("%d images", images)
}

// runWithCrashes writes a log, and returns its records and a crash image for each disk operation.
func runWithCrashes(t *testing.T, seed uint64) (written, *crashes) {
	t.Helper()
	disk := newMemFS()
	r := rand.New(rand.NewPCG(seed, 1))
	c := &crashes{r: rand.New(rand.NewPCG(seed, 2))}
	l, w := create(t, disk)
	c.acknowledged.Store(1)
	c.needed.Store(1)
	disk.set(func(m *memFS) {
		m.before = func(op string) {
			readOnly := slices.Contains([]string{"read", "size", "list", "open"}, op)
			if !readOnly {
				c.take(disk, op)
			}
		}
	})
	segments := []uint32{0, 1} // the segment of each record, by its number; there is no record 0
	for range 20 {
		maxSizes := []int{100, 700, 3000, 3000, 9000, 70_000}
		maxSize := maxSizes[r.IntN(len(maxSizes))]
		size := r.IntN(maxSize)
		var at wal.PayloadPosition
		w, at = w.add(t, l, size)
		c.acknowledged.Store(uint64(len(w)))
		segments = append(segments, at.Segment)
		switch r.IntN(4) {
		case 0: // perhaps long enough for the log to update its marker file, which names a durable record
			time.Sleep(time.Duration(r.IntN(400)) * time.Millisecond)
		case 1: // give up some old records
			needed := c.needed.Load()
			needed += uint64(r.IntN(len(w) - int(needed) + 1))
			c.needed.Store(needed)
			l.TruncateBefore(segments[needed])
		case 2: // let the background work finish
			synctest.Wait()
		}
	}
	require.NoError(t, l.Close())
	disk.set(func(m *memFS) { m.before = nil })
	c.take(disk, "the end")
	return w, c
}

// checkCrash returns an error unless img has the records that it must have, and can be opened and appended to. If
// recoveryCrashes is set, it collects images of crashes during that recovery there, and checks those too.
func (w written) checkCrash(img image, recoveryCrashes *crashes) error {
	// The image has the acknowledged records, and perhaps the one that was being written.
	upTo := min(img.acknowledged+1, uint64(len(w)))
	f, err := w[:upTo].scan(img)
	if f.last == img.acknowledged { // the record that was being written does not exist
		w = w[:img.acknowledged]
		f, err = w.scan(img)
	}
	if err != nil {
		return err
	}
	if f.view.Corruption != nil || f.last < img.acknowledged || f.first > img.needed {
		return fmt.Errorf("got records %d to %d, corruption: %v; want all acknowledged records from %d",
			f.first, f.last, f.view.Corruption, img.needed)
	}

	// Recover the log, and append one record.
	if recoveryCrashes != nil {
		recoveryCrashes.acknowledged.Store(f.last)
		recoveryCrashes.needed.Store(f.first)
		img.set(func(m *memFS) { m.before = func(op string) { recoveryCrashes.take(img.memFS, op) } })
	}
	l, err := wal.Open(f.view)
	if err != nil {
		return err
	}
	w = append(w[:f.last:f.last], payload(f.last+1, 700))
	if _, err := l.Append(w[f.last]); err != nil {
		return err
	}
	if err := l.Close(); err != nil {
		return err
	}
	img.set(func(m *memFS) { m.before = nil })

	// A crash at any point of that must be just as harmless.
	if recoveryCrashes != nil {
		for i, img := range recoveryCrashes.images {
			if err := w.checkCrash(img, nil); err != nil {
				return fmt.Errorf("recovery image %d, before %s: %w", i, img.op, err)
			}
		}
	}
	return w.checkRecovered(img.copied())
}

// checkRecovered returns an error unless disk has an intact log that ends with the last record of w.
func (w written) checkRecovered(disk *memFS) error {
	f, err := w.scan(disk)
	if err == nil && (f.view.Corruption != nil || f.last != uint64(len(w))) {
		err = fmt.Errorf("after recovery: got %d of %d records, corruption: %v", f.last, len(w), f.view.Corruption)
	}
	return err
}

// A process that dies before a sync leaves its writes in the page cache. Its successor reads those records, and
// acknowledges them without appending them again. So Open must make them durable, or a later power failure would lose
// them.
//
// Each case undoes a sync of the last record. before is the content of the segment file without that record.
func TestOpenMakesRecoveredRecordsDurable(t *testing.T) {
	const firstSegment = "00000001.seg"
	for name, unsync := range map[string]func(disk *memFS, before []byte){
		"killed before the sync": func(disk *memFS, before []byte) { disk.names[firstSegment].durable = before },
		"failed sync": func(disk *memFS, before []byte) {
			disk.names[firstSegment].durable = before
			// As on Linux, the record stays readable, but no later sync writes it.
			disk.names[firstSegment].flushable = slices.Clone(before)
		},
		"killed before the directory sync": func(disk *memFS, _ []byte) { delete(disk.durable, firstSegment) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				disk := newMemFS()
				l, w := create(t, disk)
				synctest.Wait()
				before := disk.copied().names[firstSegment].written
				w, _ = w.add(t, l, 9000)
				disk = disk.copied()
				require.NoError(t, l.Close())
				unsync(disk, before)

				l, err := w.open(disk)
				require.NoError(t, err)
				synctest.Wait()
				afterPowerLoss := disk.crash(rand.New(rand.NewPCG(1, 1)))
				require.NoError(t, l.Close())
				l, err = w.open(afterPowerLoss)
				require.NoError(t, err)
				require.NoError(t, l.Close())
			})
		})
	}
}
