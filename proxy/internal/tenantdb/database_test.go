//go:build unix

package tenantdb

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests use the helpers in harness_test.go, with a database that is a table of notes:
//
//	start(key)  takes the key at a new epoch, without telling its previous owner, and restores the database
//	commit("a") adds a note
//	flush()     waits until the commits are stored, as a response does
//	write("a")  commits and flushes each note, so that each is one upload
//	notes()     returns all notes, concatenated
//	stop()      closes the database, and releases the key; an owner that is not stopped has "crashed"

func TestDatabaseFollowsItsLease(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		a := s.replica()
		b := s.replica()
		a.start(acme).write("a", "b")                            // and crashes
		require.Empty(t, a.start(strings.ToLower(acme)).notes()) // a key that differs in case is another tenant
		before, _ := s.files(pages)
		reader := b.start(acme)
		require.Equal(t, "ab", reader.notes())
		reader.stop()
		after, _ := s.files(pages)
		require.Equal(t, before, after, "an epoch that only reads uploads no data")

		writer := a.start(acme)
		writer.commit("c") // without a response
		writer.stop()
		require.NoDirExists(t, filepath.Dir(writer.Path()))
		require.Equal(t, "abc", b.start(acme).notes())
	})
}

func TestCommitWithoutAResponseIsStored(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).commit("a")
		s.await("the commit is stored", func() bool {
			notes, _ := s.export(time.Time{})
			return notes == "a"
		})
	})
}

// A Barrier is what a response waits for: it passes when all commits before it are stored. Two barriers are equal if
// they wait for the same upload. r.objects counts the requests to the store.
func TestWritesShareAnUploadAndReadsMakeNoRequest(t *testing.T) {
	synctest.Test(t, testWritesShareAnUpload)
}

func testWritesShareAnUpload(t *testing.T) {
	r := newSerialService(t).replica()
	o := r.start(acme).write("a")
	synctest.Wait() // an upload that began before the next commit could include it
	r.objects.requests.Store(0)
	require.Equal(t, "a", o.notes())
	require.True(t, o.Barrier().Passed())

	release := r.objects.hold(t) // blocks uploads
	o.commit("b")
	first := o.Barrier()
	synctest.Wait()
	require.EqualValues(t, 1, r.objects.requests.Load(), "the upload has begun")
	require.True(t, first == o.Barrier(), "a read waits for the upload in progress")
	var last Barrier
	for range 10 {
		o.commit("c")
		last = o.Barrier()
		require.False(t, last.Passed() || last == first, "the upload in progress lacks this commit")
	}
	release()
	require.NoError(t, last.Wait(t.Context()))
	require.EqualValues(t, 2, r.objects.requests.Load()) // one upload for "b", and one for all the "c"
}

func TestSlowUploadFailsItsResponseAndStillSucceeds(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).write("").stop() // the timeout would also limit the wait for the lock of a new database
		r := s.replica(func(c *Config) { c.Timeout = 10 * time.Millisecond })
		o := r.start(acme)
		release := r.objects.hold(t) // blocks uploads
		o.commit("a")
		barrier := o.Barrier()
		require.ErrorIs(t, barrier.Wait(t.Context()), ErrNotStored)
		release()
		r.await("the commit is stored", barrier.Passed)
	})
}

// The former owner's upload is delayed until the next owner has started without it. The upload then reaches the store,
// but a third owner must ignore it too. It is either the epoch's first upload (a snapshot), or a later one.
func TestLateUploadIsNeverRestored(t *testing.T) {
	for name, acknowledged := range map[string][]string{"snapshot": nil, "change": {"a"}} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				a := s.replica()
				b := s.replica(withoutHistory)
				former := a.start(acme).write(acknowledged...)
				release := a.objects.hold(t) // blocks uploads
				uploaded := a.objects.up.Load()
				former.commit("late")
				s.await("the upload has begun", func() bool { return a.objects.up.Load() > uploaded })
				b.start(acme)
				release()
				former.flush()
				require.Equal(t, strings.Join(acknowledged, ""), b.start(acme).notes())

				// It is kept and reported, and an operator can recover it.
				require.Contains(t, s.log.String(), "keeping stray versions")
				b.start(acme).write("b").stop()
				require.NoError(t, b.cleanUp(t.Context()))
				_, current, err := s.exportAs(ExportRequest{})
				require.NoError(t, err)
				require.Len(t, current.Strays, 1)
				notes, _, err := s.exportAs(ExportRequest{Version: current.Strays[0]})
				require.NoError(t, err)
				require.Equal(t, strings.Join(acknowledged, "")+"late", notes)
			})
		})
	}
}

// An owner that has lost its key makes 32 more uploads, which triggers a compaction: they are merged into one file. An
// owner would then delete the originals. This one must not, because its successor depends on the upload of "a".
func TestFormerOwnerDeletesNothing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		former := s.replica(withoutHistory).start(acme).write("a")
		s.replica().start(acme)
		former.write(strings.Split(strings.Repeat("x", 32), "")...)
		s.await("its garbage collection has found the lease lost", func() bool { return !former.lease.Held() })
		require.Equal(t, "a", s.replica().start(acme).notes())
	})
}

// The store must become small again after many moves, after enough uploads for a compaction, and after a large
// table is dropped.
func TestSpaceFollowsTheDatabase(t *testing.T) { synctest.Test(t, testSpaceFollowsTheDatabase) }

func testSpaceFollowsTheDatabase(t *testing.T) {
	s := newSerialService(t)
	r := s.replica(withoutHistory)
	awaitSmall := func() {
		s.await("the garbage is deleted", func() bool {
			// Each owner leaves a small marker object. Unneeded markers are deleted only 16 at a time, so some remain.
			paths, bytes := s.files("")
			return len(paths) < 26 && bytes < 100<<10
		})
	}
	r.start(acme).write("a").stop()
	for range 30 {
		r.start(acme).stop()
	}
	o := r.start(acme)
	awaitSmall()
	o.write(strings.Split(strings.Repeat("b", 33), "")...)
	awaitSmall()
	o.exec("CREATE TABLE large AS SELECT randomblob(3000000)")
	o.flush()
	o.exec("DROP TABLE large; VACUUM")
	o.flush()
	awaitSmall()
	require.Equal(t, "a"+strings.Repeat("b", 33), r.start(acme).notes())
}

// Each command rewrites the whole database, and no proxy writes to the tenant.
func TestEditKeepsTheChainWithinTwiceTheDatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const size = 1500 << 10
		s := newSerialService(t)
		r := s.replica()
		r.start(acme).write("a").grow(size).stop()
		for range 4 {
			edit, err := r.config.Store.BeginEdit(t.Context(), s.acquire(acme))
			require.NoError(t, err)
			command := connect(t, edit.Path())
			command.exec("DELETE FROM large; INSERT INTO large VALUES (randomblob(?))", size)
			command.commit("b")
			_, err = edit.Store(t.Context())
			require.NoError(t, err)
			edit.Close()

			tenants, err := r.config.Store.survey(t.Context())
			require.NoError(t, err)
			require.Less(t, tenants[acme].bytes, int64(2*size+1<<20))
		}
		require.Equal(t, "abbbb", r.start(acme).notes())
	})
}

// Two clients send requests of 100 kB each. None may fail, and the WAL must stay small.
func TestCheckpointsLimitTheWAL(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("")
	o.exec("CREATE TABLE large AS SELECT '' AS data")
	requests := testsize.Pick(500, 60)
	var clients sync.WaitGroup
	for range 2 {
		clients.Go(func() {
			for range requests {
				require.NoError(t, o.BeginRequest(t.Context()))
				_, err := o.sql.Exec("UPDATE large SET data = zeroblob(100000 + abs(random()) % 1000); INSERT INTO notes VALUES ('a')")
				o.EndRequest()
				require.NoError(t, err)
				o.flush()
			}
		})
	}
	clients.Wait()
	wal, err := os.Stat(o.Path() + "-wal")
	require.NoError(t, err)
	require.Less(t, wal.Size(), int64(9<<20)) // a checkpoint is due after every 4 MiB
	require.Len(t, r.start(acme).notes(), 2*requests)
}

func TestCloseWaitsForATransaction(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a")
	o.exec("BEGIN; INSERT INTO notes VALUES ('b')")
	// Commit only when Close has found the database locked, and checks its context before it tries again.
	waiting := &pollingContext{Context: t.Context(), onPoll: sync.OnceFunc(func() { o.exec("COMMIT") })}
	require.NoError(t, o.Close(waiting))
	require.Equal(t, "ab", r.start(acme).notes())
}

// pollingContext calls onPoll whenever somebody checks whether it has ended.
type pollingContext struct {
	context.Context
	onPoll func()
}

func (c *pollingContext) Err() error {
	c.onPoll()
	return nil
}

// The application runs one statement before its database is closed, and another after. Whatever state the first has
// left the connection in, everything after the close must fail.
func TestStaleConnectionFails(t *testing.T) {
	const insert = "INSERT INTO notes VALUES ('lost')"
	for name, test := range map[string]struct{ before, after string }{
		"idle":              {"SELECT * FROM notes", insert},
		"read":              {"SELECT * FROM notes", "SELECT * FROM notes"},
		"read transaction":  {"BEGIN; SELECT * FROM notes", insert + "; COMMIT"},
		"write transaction": {"BEGIN; " + insert, "COMMIT"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newService(t).replica()
			r.start(acme).write("a").stop()
			o := r.start(acme)
			o.exec(test.before)
			// With a canceled context, Close does not wait for the open transaction to end.
			fenced, cancel := context.WithCancel(t.Context())
			cancel()
			require.NoError(t, o.Close(fenced))
			for _, statement := range []string{test.after, insert, "CREATE TABLE other (x)"} {
				_, err := o.sql.Exec(statement)
				require.Error(t, err, statement)
				_, _ = o.sql.Exec("ROLLBACK")
			}
			require.Equal(t, "a", r.start(acme).notes())
		})
	}
}

// A replica takes a tenant again while the application still has the database file of the previous epoch open. Writes
// to that file would be lost, so they must fail.
func TestNewEpochInvalidatesACopyThatIsStillOpen(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		former := r.start(acme).write("a")
		r.start(acme)
		_, err := former.sql.Exec("INSERT INTO notes VALUES ('lost')")
		require.ErrorContains(t, err, "file is not a database")
	})
}

// Something other than SQLite deletes or overwrites the local files. Requests must then fail, and the stored database
// must stay intact.
func TestChangeBehindSQLiteFailsTheResponse(t *testing.T) {
	for name, change := range map[string]func(path string) error{
		"deleted":           os.Remove,
		"index deleted":     func(path string) error { return os.Remove(path + "-shm") },
		"log deleted":       func(path string) error { return os.Remove(path + "-wal") },
		"workspace deleted": func(path string) error { return os.RemoveAll(filepath.Join(path, "../../..")) },
		"overwritten":       func(path string) error { return os.WriteFile(path, []byte("other"), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := newSerialService(t).replica()
				r.start(acme).write("a").stop()
				o := r.start(acme)
				require.NoError(t, change(o.Path()))
				require.ErrorIs(t, o.Barrier().Wait(t.Context()), ErrNotStored)
				require.Error(t, o.Context().Err())
				o.stop()
				require.Equal(t, "a", r.start(acme).notes())
			})
		})
	}
}

// Each round commits the initial of a checkpoint mode, and then checkpoints in that mode. No commit may be lost.
func TestApplicationMayCheckpointAndDisconnect(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme)
		for _, mode := range []string{"PASSIVE", "FULL", "RESTART", "TRUNCATE"} {
			c := connect(t, o.Path())
			c.commit(mode[:1])
			c.exec("PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint(" + mode + ")")
			require.NoError(t, c.sql.Close())
			o.flush()
		}
		require.Equal(t, "PFRT", r.start(acme).notes())
	})
}

// The application keeps trying to create its database file while the owner stops and deletes that file. If it
// succeeded, it would have an empty database that nobody uploads.
func TestEarlierPathNeverBecomesANewDatabase(t *testing.T) {
	r := newService(t).replica()
	for range 10 {
		o := r.start(acme).write("a")
		var application sync.WaitGroup
		running, stop := context.WithCancel(t.Context())
		application.Go(func() {
			for running.Err() == nil {
				if file, err := os.OpenFile(o.Path(), os.O_CREATE|os.O_EXCL, 0o600); err == nil {
					_ = file.Close()
				}
			}
		})
		o.stop()
		stop()
		application.Wait()
		require.NoFileExists(t, o.Path())
	}
}

// Some frameworks create the directory of a database. One that has kept an earlier path would write there unnoticed.
func TestEarlierPathThatIsCreatedAgainFailsTheResponse(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		former := r.start(acme).write("a")
		former.stop()
		o := r.start(acme)
		require.NoError(t, os.MkdirAll(filepath.Dir(former.Path()), 0o700))
		connect(t, former.Path()).commit("lost")
		require.ErrorContains(t, o.Barrier().Wait(t.Context()), "was created again")
		require.Equal(t, "ab", r.start(acme).write("b").notes())
	})
}

func TestApplicationThatNeverOpensItsDatabaseIsReported(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.start(acme).write("a").stop()
		reader, other := r.start(acme), r.start("notes/other")
		reader.notes()
		for range 20 {
			reader.NoteResponse()
			other.NoteResponse()
		}
		require.Equal(t, 1, strings.Count(r.log.String(), "without opening the database"))
		require.Regexp(t, "without opening the database.*key=notes/other", r.log.String())

		// The gauge lasts until the application reads the database, or that closes.
		late := r.start("notes/late")
		for range unusedResponses {
			require.EqualValues(t, 1, r.config.Metrics.unusedDatabases())
			late.NoteResponse()
		}
		require.EqualValues(t, 2, r.config.Metrics.unusedDatabases())
		late.write("a").NoteResponse()
		require.EqualValues(t, 1, r.config.Metrics.unusedDatabases())
		other.stop()
		require.Zero(t, r.config.Metrics.unusedDatabases())
	})
}

func (c connection) truncateWAL() {
	var busy, frames, copied int
	require.NoError(c.t, c.sql.QueryRow("PRAGMA wal_checkpoint(TRUNCATE)").Scan(&busy, &frames, &copied))
	require.Zero(c.t, busy)
}

func TestApplicationCompletesABlockingCheckpoint(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a")
	o.truncateWAL()
	o.write("b")
	require.Equal(t, "ab", r.start(acme).notes())
}

// No SQLite here can parse this schema, as with syntax that only the application's has.
func TestSchemaIsNeverNeeded(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a")
		o.exec(`BEGIN; CREATE TABLE t AS SELECT randomblob(5000000) AS x; PRAGMA writable_schema = ON;
		UPDATE sqlite_schema SET sql = 'CREATE TABLE t (x) RANDOM ROWID' WHERE name = 't'; COMMIT`)
		o.flush() // that is enough for a checkpoint
		o.stop()
		r.start(acme).stop()

		request := ExportRequest{Key: acme, Path: filepath.Join(t.TempDir(), "export.db")}
		_, err := r.config.Store.Export(t.Context(), request)
		require.NoError(t, err)
		snapshot, err := NewSnapshot(t.Context(), request.Path)
		require.NoError(t, err)
		defer snapshot.Close()
		require.NoError(t, snapshot.Check(t.Context()))
		require.NoError(t, r.config.Store.Import(t.Context(), r.acquire(acme), snapshot))
		content, err := os.ReadFile(r.start(acme).Path())
		require.NoError(t, err)
		require.True(t, bytes.Contains(content, []byte("RANDOM ROWID")))
	})
}

func TestMissingLocalFileRestartsTheDatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write(strings.Split(strings.Repeat("a", 32), "")...)
		require.NoError(t, os.Remove(o.copy.FilePath(o.chainFiles()[1])))
		o.commit("b")
		r.await("the merge has failed the database", func() bool { return o.Context().Err() != nil })
		require.Len(t, r.start(acme).notes(), 33)
	})
}

func TestUnreadableLocalFileRestartsTheDatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a")
		stored := r.objects.up.Load()
		release := r.objects.hold(t)
		o.commit("b")
		barrier := o.Barrier()
		r.await("the upload has begun", func() bool { return r.objects.up.Load() > stored })
		files, _ := filepath.Glob(filepath.Join(string(o.copy.Dir), pages+"*"))
		require.NoError(t, os.Truncate(files[len(files)-1], 10))
		release()
		require.ErrorIs(t, barrier.Wait(t.Context()), ErrNotStored)
		require.Error(t, o.Context().Err())
		require.Equal(t, "a", r.start(acme).notes())
	})
}

func TestPathOfANeighborCannotBeGuessed(t *testing.T) {
	r := newService(t).replica()
	require.Regexp(t, `/[A-Z2-7]{16}/db.sqlite$`, r.start(acme).Path())
}

func TestTenantThatNeverCommitsLeavesNoObject(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme)
	require.Empty(t, o.notes())
	o.exec("PRAGMA wal_checkpoint(TRUNCATE)")
	o.flush()
	o.stop()
	entries, err := os.ReadDir(r.dir)
	require.NoError(t, err)
	require.Len(t, entries, 1, "the manifest")
}

func (r *replica) startTentatively(key string) owner {
	d, err := r.OpenTentatively(r.t.Context(), r.acquire(key))
	require.NoError(r.t, err)
	return owner{d, connect(r.t, d.Path())}
}

func TestCommitsBeforeTheAcceptanceAreStoredTogetherOrNever(t *testing.T) {
	for name, before := range map[string]string{"new": "", "existing": "a"} {
		t.Run(name, func(t *testing.T) {
			r := newService(t).replica()
			r.start(acme).write(strings.Fields(before)...).stop()
			stored := r.tenantObjects()
			migrate := func() owner {
				o := r.startTentatively(acme)
				o.commit("b")
				o.poll()
				r.AwaitClosed(t.Context()) // has nothing to wait for
				o.exec("CREATE TABLE large AS SELECT randomblob(100000)")
				o.truncateWAL()
				o.commit("c")
				return o
			}

			migrate().stop()
			after := r.tenantObjects()
			require.Equal(t, stored, after)

			o := migrate()
			require.NoError(t, o.Accept(t.Context()))
			o.flush()
			added, _ := r.files(pages + o.epoch().String())
			require.Len(t, added, 1)
			require.Equal(t, before+"bc", r.start(acme).notes())
		})
	}
}

func TestNewDatabaseIsAnEmptyFileUntilItsAcceptance(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.startTentatively(acme)
		o.exec("PRAGMA page_size = 8192; PRAGMA auto_vacuum = FULL")
		o.commit("a")
		require.NoError(t, o.Accept(t.Context()))
		o.write("b").stop()
		o = r.start(acme)
		require.Equal(t, "ab", o.notes())
		require.Equal(t, "8192", o.query("PRAGMA page_size"))
		require.Equal(t, "1", o.query("PRAGMA auto_vacuum"))
	})
}

func TestCloseAfterExitReleasesWhenTheStoreHasEverything(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).write("a")
		o.commit("b")
		released := false
		require.NoError(t, o.CloseAfterExit(t.Context(), func() {
			released = true
			require.FileExists(t, o.Path(), "deleting the copy can wait")
			require.Equal(t, "ab", s.replica().start(acme).notes())
		}))
		require.True(t, released)
		require.NoFileExists(t, o.Path())
	})
}
