package objects_test

import (
	"fmt"
	"io"
	"os"
	"syscall"
	"testing"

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
