//go:build unix

package local

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// recordExisting begins with a database that has a table of that size, which is in no WAL.
func recordExisting(t *testing.T, pageBytes, tableBytes int) *recording {
	dir := newDir(t)
	db := connect(dir.Path())
	_, err := db.Exec(fmt.Sprintf("PRAGMA page_size = %d; CREATE TABLE old AS SELECT randomblob(%d)", pageBytes, tableBytes))
	require.NoError(t, errors.Join(err, db.Close()))
	r := recordIn(t, dir)
	r.capture()
	return r
}

// content returns the database file. Closing a descriptor of its own would drop SQLite's locks.
func (r *recording) content() []byte {
	info, err := r.copy.database.Stat()
	require.NoError(r.t, err)
	content := make([]byte, info.Size())
	require.NoError(r.t, readPages(r.copy.database, content, 0))
	return content
}

// checkpointAsApplication lets the application's own checkpoint complete.
func (r *recording) checkpointAsApplication(mode string) {
	var application errgroup.Group
	done := make(chan struct{})
	application.Go(func() error {
		defer close(done)
		_, err := r.app.Exec(bePatient() + "PRAGMA wal_checkpoint(" + mode + "); PRAGMA busy_timeout = 0")
		return err
	})
	require.NoError(r.t, r.copy.RunCheckpoints(r.t.Context(), done))
	require.NoError(r.t, application.Wait())
}

func TestOverwriteIsNoticedInEveryStateOfTheWAL(t *testing.T) {
	states := map[string]func(*recording){
		"no checkpoint":  func(*recording) {},
		"own checkpoint": func(r *recording) { require.True(r.t, r.checkpoint()) },
		"FULL":           func(r *recording) { r.checkpointAsApplication("FULL") },
		"TRUNCATE":       func(r *recording) { r.checkpointAsApplication("TRUNCATE") },
		"restarted": func(r *recording) {
			r.checkpoint()
			r.exec("INSERT INTO t VALUES ('after the restart')")
		},
	}
	// Each of these can be the first to look at the file.
	observers := map[string]func(*recording) error{
		"response":   func(r *recording) error { return r.copy.Verify() },
		"checkpoint": func(r *recording) error { _, err := r.copy.Checkpoint(r.t.Context()); return err },
	}
	for _, pageBytes := range []int{512, 4096, 65536} {
		for state, reach := range states {
			for observer, observe := range observers {
				t.Run(fmt.Sprint(pageBytes, "/", state, "/", observer), func(t *testing.T) {
					r := recordExisting(t, pageBytes, 100_000)
					r.exec("UPDATE old SET rowid = 2; INSERT INTO t VALUES ('in the backup')")
					r.checkpoint()
					backup := r.content()
					r.exec("UPDATE old SET rowid = 3; INSERT INTO t VALUES ('not in the backup')")
					reach(r)
					require.NoError(t, r.copy.Verify())

					if bytes.Equal(backup, r.content()) { // the WAL has all later commits
						backup[len(backup)-1]++
					}
					r.overwrite(r.copy.Path(), 0, backup)
					require.ErrorIs(t, observe(r), ErrBypassed)
					require.ErrorIs(t, r.copy.Verify(), ErrBypassed, "the failure lasts")
				})
			}
		}
	}
}

// The database has many more pages than a sample.
func TestOneChangedPageIsNoticedAnywhere(t *testing.T) {
	const pageBytes, pages = 512, 8 * sampledPages
	for _, page := range []int{3, 4, 5, pages / 2, pages - 1} {
		t.Run(fmt.Sprint(page), func(t *testing.T) {
			r := recordExisting(t, pageBytes, pages*pageBytes)
			r.checkpoint()
			r.overwrite(r.copy.Path(), int64(page*pageBytes-8), []byte("a change"))
			require.ErrorIs(t, r.copy.Verify(), ErrBypassed)
		})
	}
}

func TestShortenedDatabaseIsNoticed(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	r.checkpoint()
	require.NoError(t, os.Truncate(r.copy.Path(), int64(len(r.content())-4096)))
	require.ErrorIs(t, r.copy.Verify(), ErrBypassed)
}

func TestTruncatedWALIsNoticed(t *testing.T) {
	r := newRecording(t)
	r.capture()
	require.NoError(t, r.copy.Verify())
	require.NoError(t, os.Truncate(r.copy.walPath(), 0))
	require.ErrorIs(t, r.copy.Verify(), ErrBypassed)
}

func TestChangedPermissionsAreNoOverwrite(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	for _, mode := range []os.FileMode{0o600, 0o660} {
		require.NoError(t, os.Chmod(r.copy.Path(), mode))
		require.NoError(t, r.copy.Verify())
		r.exec("INSERT INTO t VALUES ('a')")
		r.checkpoint()
	}
	r.compare()
}

func TestFileWithTheSameBytesIsNoOverwrite(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	for round := range 6 {
		for _, path := range []string{r.copy.Path(), r.copy.walPath()} {
			require.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(time.Duration(round)*time.Minute)))
		}
		require.NoError(t, errors.Join(r.copy.Verify(), r.copy.VerifyIndexed()))
		r.exec("INSERT INTO t VALUES ('a')")
		if round%3 == 2 {
			r.checkpoint()
		}
	}
	r.compare()
}

// The checksums come from the restore, also from one that continues another.
func TestRestoredDatabaseIsVerifiedWithoutReadingIt(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	dir := newDir(t)
	first, err := dir.Restore(t.Context(), Restoration{Chain: r.chain, Fetch: r.copy.Read})
	require.NoError(t, err)
	r.exec("DROP TABLE old; VACUUM; INSERT INTO t VALUES (randomblob(20000))")
	r.capture()
	restored, err := dir.Restore(t.Context(), Restoration{Chain: r.chain, Fetch: r.copy.Read, Present: dir.Seal(first)})
	require.NoError(t, err)

	content, err := os.ReadFile(dir.Path())
	require.NoError(t, err)
	var want []uint32
	for pages := bytes.NewBuffer(content); pages.Len() > 0; {
		want = append(want, pageSum(pages.Next(4096)))
	}
	require.Equal(t, want, restored.checksums.sums)
}

// A pool of connections writes and runs checkpoints of every kind, while the copy verifies without a pause.
func TestNoCheckpointIsTakenForAnOverwrite(t *testing.T) {
	statements := []string{
		"INSERT INTO t VALUES (randomblob(10))",
		"INSERT INTO t VALUES (randomblob(30000))",
		"UPDATE t SET data = randomblob(length(data)) WHERE rowid % 5 = 0",
		"DELETE FROM t WHERE rowid % 3 = 0",
		"SELECT count(*) FROM t",
		"VACUUM",
		"PRAGMA wal_checkpoint(PASSIVE)",
		"PRAGMA wal_checkpoint(FULL)",
		"PRAGMA wal_checkpoint(TRUNCATE)",
	}
	for seed := range testsize.Pick[uint64](6, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := recordExisting(t, []int{4096, 512, 65536}[seed%3], 100_000)
			if seed%2 == 0 {
				r.copy.resetBytes = 200 << 10
			}
			var pool, proxy errgroup.Group
			for connection := range uint64(3) {
				pool.Go(func() error {
					db := connect(r.copy.Path())
					defer db.Close()
					_, err := db.Exec("PRAGMA busy_timeout = 5; PRAGMA wal_autocheckpoint = 5; PRAGMA journal_size_limit = 0")
					random := rand.New(rand.NewPCG(seed, connection))
					for i := 0; i < 200 && unlessBusy(err) == nil; i++ {
						_, err = db.Exec(statements[random.IntN(len(statements))])
					}
					return unlessBusy(err)
				})
			}
			var finished atomic.Bool
			for _, step := range []func() error{
				r.copy.Verify,
				func() error { _, err := r.copy.Checkpoint(t.Context()); return err },
				func() error { return r.copy.AssistCheckpoint(t.Context()) },
			} {
				proxy.Go(func() (err error) {
					for !finished.Load() && err == nil {
						err = step()
						sleepInKernel(50 * time.Microsecond) // lets the application find the locks free
					}
					return err
				})
			}
			err := pool.Wait()
			finished.Store(true)
			require.NoError(t, errors.Join(err, proxy.Wait(), r.copy.Verify()))
			r.compare()
		})
	}
}
