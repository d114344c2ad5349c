//go:build unix

package tenantdb

import (
	"database/sql"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// restoreByCopying does what an application's restore button may: it runs a checkpoint, and copies a backup over the
// database. The backup lacks the note "x".
func restoreByCopying(c connection, path string, afterCommit func()) {
	backup := filepath.Join(c.t.TempDir(), "backup.db")
	c.exec("VACUUM INTO ?", backup)
	c.commit("x")
	afterCommit()
	c.exec("PRAGMA wal_checkpoint(FULL)")
	require.NoError(c.t, exec.Command("cp", backup, path).Run())
}

func TestOverwrittenDatabaseIsNotAcknowledged(t *testing.T) {
	s := newService(t)
	s.expectsLoss = true
	r := s.replica()
	o := r.start(acme).write("a")
	restoreByCopying(o.connection, o.Path(), o.flush)
	require.Error(t, o.Barrier().Wait(t.Context()))
	require.Equal(t, "ax", r.start(acme).notes())
}

// commitWithoutIndex commits as a connection without shared memory does, which leaves the WAL index as it is.
func commitWithoutIndex(t *testing.T, path string) {
	db, err := sql.Open("sqlite", "file:"+path+"?vfs=unix-none&_pragma=locking_mode(EXCLUSIVE)")
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	connection{t, db}.commit("x")
}

func TestCommitWithoutTheIndexIsNotAcknowledged(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a")
	commitWithoutIndex(t, o.Path())
	require.ErrorContains(t, o.Barrier().Wait(t.Context()), "a commit that its index lacks")
	require.Equal(t, "a", r.start(acme).notes())
}

// A process that is killed in a commit leaves the same traces.
func TestCloseStoresTheCommitsBeforeOneWithoutTheIndex(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a")
	o.commit("b")
	commitWithoutIndex(t, o.Path())
	o.stop()
	require.Equal(t, "ab", r.start(acme).notes())
}

func TestEditStoresOnlyWhatSQLiteHasCommitted(t *testing.T) {
	for name, c := range map[string]struct {
		command func(t *testing.T, path string)
		want    error
	}{
		"unused":      {func(*testing.T, string) {}, ErrUnused},
		"overwritten": {func(t *testing.T, path string) { restoreByCopying(connect(t, path), path, func() {}) }, local.ErrBypassed},
		"without the index": {func(t *testing.T, path string) {
			connect(t, path).notes()
			commitWithoutIndex(t, path)
		}, local.ErrBypassed},
		"only read": {func(t *testing.T, path string) { connect(t, path).notes() }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			r := newService(t).replica()
			r.start(acme).write("a").stop()
			edit, err := r.config.Store.BeginEdit(t.Context(), r.acquire(acme))
			require.NoError(t, err)
			defer edit.Close()
			err = edit.Run(t.Context(), func() error { c.command(t, edit.Path()); return nil })
			if err == nil {
				_, err = edit.Store(t.Context())
			}
			require.ErrorIs(t, err, c.want)
			require.Equal(t, "a", r.start(acme).notes())
		})
	}
}
