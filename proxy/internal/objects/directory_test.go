package objects_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

func newDirectory(t *testing.T) (s store, root string) {
	root = t.TempDir()
	s = open(t, root)
	require.NoError(t, s.put(objects.Manifest, nil))
	return s, root
}

// brokenSource supplies one read. It then calls beforeFailure, and fails.
type brokenSource struct{ beforeFailure func() }

func (b brokenSource) ReadAt(p []byte, offset int64) (int, error) {
	if offset == 0 {
		return len(p), nil
	}
	b.beforeFailure()
	return 0, io.ErrClosedPipe
}

// What another client sees in the middle of a put is also what a crash would leave.
func TestDirectoryNeverShowsAPartialObject(t *testing.T) {
	s, root := newDirectory(t)
	other := open(t, root)
	require.NoError(t, s.put("data/old", []byte("content")))
	checkUnchanged := func() {
		_, err := other.get("data/new")
		require.ErrorIs(t, err, objects.ErrNotFound)
		content, err := other.get("data/old")
		require.NoError(t, err)
		require.Equal(t, "content", string(content))
	}
	for _, name := range []string{"data/new", "data/old"} {
		err := s.Put(objects.WithoutRetries(t.Context()), name, io.NewSectionReader(brokenSource{checkUnchanged}, 0, 1<<20))
		require.ErrorIs(t, err, io.ErrClosedPipe)
		checkUnchanged()
	}
	require.Equal(t, []string{"data/old"}, other.list("data"))
}

// Delete removes empty directories while puts create objects in them.
func TestDirectoryPutRacesWithDelete(t *testing.T) {
	s, _ := newDirectory(t)
	const format = "data/key/epoch/%d"
	for i := range 50 {
		var calls errgroup.Group
		calls.Go(func() error { return s.put(fmt.Sprintf(format, i+1), nil) })
		calls.Go(func() error { return s.Delete(t.Context(), []string{fmt.Sprintf(format, i)}) })
		require.NoError(t, calls.Wait())
		require.Equal(t, []string{fmt.Sprintf(format, i+1)}, s.list("data"))
	}
}

func TestDirectoryThatIsRemovedDoesNotLookEmpty(t *testing.T) {
	s, root := newDirectory(t)
	require.NoError(t, os.RemoveAll(root))
	_, err := s.get("data/a")
	require.ErrorIs(t, err, objects.ErrMissingStore)
	require.ErrorIs(t, s.put("data/a", nil), objects.ErrMissingStore)
	require.ErrorIs(t, s.List(t.Context(), "data", nil), objects.ErrMissingStore)
	require.ErrorIs(t, s.Delete(t.Context(), []string{"data/a"}), objects.ErrMissingStore)
	require.NoDirExists(t, root)
}

type fullDisk struct{}

func (fullDisk) ReadAt([]byte, int64) (int, error) { return 0, syscall.ENOSPC }

func TestDirectoryThatIsFullDoesNotPassForTheLocalDisk(t *testing.T) {
	s, _ := newDirectory(t)
	err := s.Put(t.Context(), "data/a", io.NewSectionReader(fullDisk{}, 0, 1))
	require.ErrorContains(t, err, "the store is full")
	require.NotErrorIs(t, err, syscall.ENOSPC)
}

// hungSource stands in for a call that blocks in the kernel.
type hungSource struct {
	calls  atomic.Int64
	resume chan struct{}
}

func (h *hungSource) ReadAt(p []byte, _ int64) (int, error) {
	h.calls.Add(1)
	<-h.resume
	return len(p), nil
}

func TestDirectoryThatHangsTakesALimitedNumberOfThreads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const puts, limit = 70, 64
		s, root := newDirectory(t)
		hung := &hungSource{resume: make(chan struct{})}
		var calls sync.WaitGroup
		for i := range puts {
			calls.Go(func() { assert.NoError(t, s.Put(t.Context(), fmt.Sprint("data/", i), io.NewSectionReader(hung, 0, 1))) })
		}
		synctest.Wait()
		assert.EqualValues(t, limit, hung.calls.Load())

		for name, call := range map[string]func(context.Context) error{
			"list":   func(ctx context.Context) error { return s.List(ctx, "other", nil) },
			"delete": func(ctx context.Context) error { return s.Delete(ctx, []string{"other/a"}) },
			"get": func(ctx context.Context) error {
				_, err := s.Get(ctx, objects.Manifest, objects.Range{Length: 1})
				return err
			},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			assert.ErrorIs(t, call(ctx), objects.ErrUnavailable, name)
			cancel()
		}
		assert.Empty(t, open(t, root).list("other"), "each store has its own limit")

		time.Sleep(time.Hour) // the other puts keep waiting
		close(hung.resume)
		calls.Wait()
		require.Len(t, s.list("data"), puts)
	})
}
