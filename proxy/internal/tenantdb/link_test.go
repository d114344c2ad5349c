//go:build unix

package tenantdb

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLinkIsNotCreatedWithoutTheLease(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		held := newSerialService(t).acquire(acme)
		require.NoError(t, held.Release(t.Context()))
		dir := t.TempDir()
		require.Error(t, link{path: filepath.Join(dir, "app.db"), target: "former"}.create(held))
		entries, _ := os.ReadDir(dir)
		require.Empty(t, entries)
	})
}

// Whichever comes second is refused: a command, or the leader of another service.
func TestLinkToTheOpenDatabaseOfAnotherKeyStays(t *testing.T) {
	s := newService(t)
	r := s.replica()
	const other = "notes/other"
	r.start(other).write("b").stop()
	path := filepath.Join(t.TempDir(), "app.db")
	leader := r.start(acme).write("a")
	require.NoError(t, leader.Link(path))

	otherCluster := newSerialService(t)
	otherCluster.patience = s.patience
	require.ErrorIs(t, otherCluster.replica().start(acme).Link(path), ErrLinkInUse)
	edit, err := r.config.Store.BeginEdit(t.Context(), r.acquire(other))
	require.NoError(t, err)
	defer edit.Close()
	require.ErrorIs(t, edit.Link(path), ErrLinkInUse)
	require.NoError(t, leader.VerifyLink())

	leader.stop()
	require.NoError(t, edit.Link(path))
	require.ErrorIs(t, r.start(acme).Link(path), ErrLinkInUse)
	require.Equal(t, "b", connect(t, path).notes())
}
