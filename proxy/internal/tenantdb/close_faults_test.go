//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// In these tests, a database closes with a commit that is not stored yet, or with the only copy of one that was.

// closers returns both ways to close. released says that the lease could have been given up.
func closers() map[string]func(owner) (released bool, err error) {
	return map[string]func(owner) (bool, error){
		"Close": func(o owner) (bool, error) { return false, o.Close(o.t.Context()) },
		"CloseAfterExit": func(o owner) (released bool, err error) {
			err = o.CloseAfterExit(o.t.Context(), func() { released = true })
			return released, err
		},
	}
}

const (
	earlyAlarm = 2e9 // in seconds
	lateAlarm  = 3e9
)

// startWithAlarm returns an owner that has restored the note "a", and lateAlarm.
func (r *replica) startWithAlarm() owner {
	start := func() owner {
		o := r.start(acme)
		o.PlanStart(firstStart)
		return o
	}
	o := start()
	o.exec("CREATE TABLE leasenode_alarms AS SELECT ? AS at", lateAlarm)
	o.write("a").stop()
	return start()
}

// commitAlarm adds a note, and earlyAlarm with it.
func (o owner) commitAlarm(note string) {
	o.exec("BEGIN; INSERT INTO leasenode_alarms VALUES (?1); INSERT INTO notes VALUES (?2); COMMIT", earlyAlarm, note)
}

// requireWoken checks that acme's first note is early enough for an alarm, and returns its time.
func (r *replica) requireWoken(alarm int64) time.Time {
	all, err := r.config.Store.tenant(acme).listNotes(r.t.Context())
	require.NoError(r.t, err)
	first, found := all.first()
	require.True(r.t, found)
	require.LessOrEqual(r.t, first.At.Unix(), alarm)
	return first.At
}

func TestCloseStoresItsLastCommitsOrSaysSoAfterAnyFailure(t *testing.T) {
	for name, closeOwner := range closers() {
		for duration, lasts := range map[string]bool{"once": false, "lasting": true} {
			t.Run(name+"/"+duration, func(t *testing.T) {
				failEach(t, lasts, func(t *testing.T, f *faults) { testCloseWithLastCommits(t, f, closeOwner, name == "Close") })
			})
		}
	}
}

func testCloseWithLastCommits(t *testing.T, f *faults, closeOwner func(owner) (bool, error), isRunning bool) {
	s := newSerialService(t)
	o := s.replica(withAlarms, f.install).startWithAlarm()
	synctest.Wait()
	want := "ab"
	f.start(func(r request) {
		if isRunning && r == (request{"put tenants/pages", 1}) { // too late for that upload
			o.commit("c")
			want = "abc"
		}
	})
	o.commitAlarm("b")
	released, err := closeOwner(o)
	f.heal()

	isDiscarded := f.lasts && (f.fails("put tenants/pages") || f.target == request{"put alarms", 1})
	markers, _ := s.files("epoch-" + o.epoch().String())
	next := s.replica(withAlarms)
	notes := next.start(acme).notes()
	if isDiscarded {
		require.ErrorIs(t, err, ErrNotStored)
		require.False(t, released)
		require.Contains(t, s.log.String(), "discarding commits")
		require.NotEqual(t, want, notes)
	} else {
		require.NoError(t, err)
		require.Equal(t, want, notes)
		require.Equal(t, f.fails("put tenants/epoch"), strings.Contains(s.log.String(), "cannot mark the last upload"))
		require.Equal(t, f.fails("put tenants/epoch"), len(markers) == 1, "one is from the start")
	}
	if notes == "a" {
		next.requireWoken(lateAlarm)
	} else if at := next.requireWoken(earlyAlarm); isRunning && !isDiscarded {
		isUnsettled := f.fails("list alarms", "delete alarms") || f.target == request{"put alarms", 2}
		require.Equal(t, isUnsettled, strings.Contains(s.log.String(), "cannot store the time of the next alarm"))
		require.True(t, isUnsettled || !at.IsZero(), "the tenant would start again for nothing")
	}
	_, err = o.sql.Exec("INSERT INTO notes VALUES ('lost')")
	require.Error(t, err, "the application is locked out in any case")
	require.NoFileExists(t, o.Path())
	require.Empty(t, o.manager.databases())
}

// nextFile returns the path of the file that the owner's next capture writes, after that many others.
func (o owner) nextFile(skipped uint64) string {
	base := o.lastFile().Version
	for range skipped {
		base = catalog.Version{Epoch: o.epoch(), TXID: base.TXID + 1}
	}
	return o.copy.FilePath(catalog.File{Base: base, Version: catalog.Version{Epoch: o.epoch(), TXID: base.TXID + 1}})
}

// localFaults returns ways to keep the commits in a WAL from being captured. next is the file for them.
func localFaults() map[string]func(path, next string) error {
	return map[string]func(path, next string) error{
		"cannot create the file": func(_, next string) error { return os.Mkdir(next, 0o700) },
		"cannot write the file":  func(_, next string) error { return os.Symlink("/dev/full", next) }, // a full disk, on Linux
		"log deleted":            func(path, _ string) error { return os.Remove(path + "-wal") },
		"log truncated":          func(path, _ string) error { return os.Truncate(path+"-wal", 100) },
		"index deleted":          func(path, _ string) error { return os.Remove(path + "-shm") },
		"database deleted":       func(path, _ string) error { return os.Remove(path) },
	}
}

// The store works. The local disk fails before the close, or between its two uploads.
func TestCloseReportsCommitsThatItCannotCapture(t *testing.T) {
	for fault, inject := range localFaults() {
		for _, when := range []string{"Close", "CloseAfterExit", "second upload"} {
			t.Run(fault+"/"+when, func(t *testing.T) {
				onFakeClock(t, func(t *testing.T) {
					s, f := newSerialService(t), new(faults)
					o := s.replica(f.install).start(acme).write("a")
					synctest.Wait()
					closeOwner, want := closers()[when], "a"
					o.commit("b")
					if closeOwner != nil {
						require.NoError(t, inject(o.Path(), o.nextFile(0)))
					} else {
						closeOwner, want = closers()["Close"], "ab"
						next := o.nextFile(1)
						f.start(func(r request) {
							if r == (request{"put tenants/pages", 1}) {
								o.commit("c")
								require.NoError(t, inject(o.Path(), next))
							}
						})
					}
					released, err := closeOwner(o)
					require.ErrorIs(t, err, ErrNotStored)
					require.False(t, released)
					require.Contains(t, s.log.String(), "discarding commits")
					require.Equal(t, want, s.replica().start(acme).notes())
				})
			})
		}
	}
}

// An epoch's first upload is merged with the small files that it has restored.
func TestCloseReportsCommitsThatItCannotMergeOrRead(t *testing.T) {
	for _, failing := range []string{"merge", "read"} {
		for name, closeOwner := range closers() {
			t.Run(failing+"/"+name, func(t *testing.T) {
				onFakeClock(t, func(t *testing.T) {
					s, f := newSerialService(t), new(faults)
					r := s.replica(f.install)
					r.start(acme).write("a").stop()
					o := r.start(acme)
					synctest.Wait()
					truncate := func(request) {
						for _, path := range r.localFiles() {
							require.NoError(t, os.Truncate(path, 120))
						}
					}
					if failing == "merge" {
						truncate(request{})
					} else {
						f.start(truncate)
					}
					o.commit("b")
					released, err := closeOwner(o)
					f.heal()
					require.ErrorIs(t, err, ErrNotStored)
					require.False(t, released)
					require.Equal(t, "a", s.replica().start(acme).notes())
				})
			})
		}
	}
}

// A first upload also needs a marker and an index entry.
func TestCloseOfANewTenantStoresAllOrSaysSoAfterAnyFailure(t *testing.T) {
	failEach(t, true, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		o := s.replica(f.install).start(acme)
		synctest.Wait()
		f.start(nil)
		o.commit("a")
		err := o.Close(t.Context())
		f.heal()
		if f.fails("put") && f.target.nth == 1 {
			require.ErrorIs(t, err, ErrNotStored)
			return
		}
		require.NoError(t, err)
		require.Contains(t, s.tenantObjects(), o.tenant.indexName())
		require.Equal(t, "a", s.replica().start(acme).notes())
	})
}

// loseFiles returns an owner of "abc" whose first and last files have vanished from the store.
func (r *replica) loseFiles() owner {
	r.expectsLoss = true
	o := r.start(acme).write("a", "b", "c")
	synctest.Wait()
	for _, f := range []catalog.File{o.chainFiles()[0], o.lastFile()} {
		require.NoError(r.t, os.Remove(filepath.Join(r.dir, o.tenant.fileName(f))))
	}
	return o
}

func TestCloseRepairsOrKeepsALostDatabaseAfterAnyFailure(t *testing.T) {
	for name, closeOwner := range closers() {
		t.Run(name, func(t *testing.T) {
			failEach(t, true, func(t *testing.T, f *faults) {
				s := newSerialService(t)
				r := s.replica(f.install)
				o := r.loseFiles()
				f.start(nil)
				released, err := closeOwner(o)
				f.heal()
				require.NoError(t, err)
				err = r.Close()

				switch {
				case f.fails("put tenants/pages", "read binding"):
					require.False(t, released)
					require.ErrorContains(t, err, acme+" is kept in")
					require.Equal(t, []string{"abc"}, r.keptNotes())
					require.ErrorIs(t, s.replica().startError(acme), ErrCorrupt, "no older version may pass for the last")
				case f.fails("list"): // the owner cannot know of the loss, but the next must
					require.ErrorIs(t, s.replica().startError(acme), ErrCorrupt)
				default:
					require.NoError(t, err)
					require.Equal(t, "abc", s.replica().start(acme).notes())
				}
			})
		})
	}
}

// Neither the store nor the disk has the first file, but the others may still be of use.
func TestCloseKeepsWhatIsLeftOfADatabaseThatItCannotRestore(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"missing": os.Remove,
		"corrupt": func(path string) error {
			content, _ := os.ReadFile(path)
			content[len(content)-1] ^= 1
			return os.WriteFile(path, content, 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := newSerialService(t).replica()
				o := r.loseFiles()
				first := o.chainFiles()[0]
				require.NoError(t, damage(o.copy.FilePath(first)))
				require.ErrorContains(t, r.Close(), acme+" is kept in")
				require.Contains(t, r.log.String(), "its local copy cannot be restored")
				require.NoFileExists(t, filepath.Join(r.dir, o.tenant.fileName(first)))
				kept := filepath.Join(r.losses.all[0].path, filepath.Base(o.copy.FilePath(o.lastFile())))
				require.FileExists(t, kept)

				r.forget(acme)
				r.service.replica(inDirectory(r.config.TempDir))
				r.awaitErased(filepath.Dir(kept))
			})
		})
	}
}

// The files stay in the workspace, which the manager deletes. That must not pass for an operator's deletion.
func TestCloseFailsIfItCannotMoveALostDatabaseOutOfItsWorkspace(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r, store := newSerialService(t).withImpairedStore()
		r.loseFiles()
		store.readOnly.Store(true)
		r.config.TempDir = filepath.Join(r.config.TempDir, "absent")
		require.ErrorContains(t, r.Close(), acme+" could not be kept")
	})
}

// The tenants differ in size and in what they have left to do, and only some fail.
func TestCloseOfAManagerTreatsEachDatabaseByItself(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		lost := r.loseFiles()
		require.NoError(t, os.Remove(lost.copy.FilePath(lost.chainFiles()[0])))
		idle := r.start("notes/idle").grow(2 * minCachedBytes).write("i")
		pending, broken := r.start(neighborKey).write("p"), r.start("notes/b").write("b")
		synctest.Wait()
		pending.commit("q")
		broken.commit("c")
		require.NoError(t, os.Mkdir(broken.nextFile(0), 0o700))

		require.ErrorContains(t, r.Close(), "data of 1 databases")
		require.Regexp(t, "discarding commits.*key=notes/b ", s.log.String())
		next := s.replica()
		for o, want := range map[owner]string{idle: "i", pending: "pq", broken: "b"} {
			require.Equal(t, want, next.start(o.lease.Key()).notes())
		}
	})
}

// The close cannot know the last alarms, so the note for "now" must stay.
func TestCloseSettlesNoNoteIfItCannotReadTheAlarms(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica(withAlarms)
		o := r.startWithAlarm()
		o.commitAlarm("b")
		o.flush()
		synctest.Wait()
		r.config.Timeout = 0 // the read is canceled
		require.NoError(t, o.Close(t.Context()))
		require.Zero(t, r.requireWoken(earlyAlarm))
		at, needsStart := o.NextStart()
		require.True(t, needsStart && at.IsZero())
	})
}

// The transaction can commit at any moment until it is locked out, so the alarms that the close could read are not final.
// SQLite waits for its lock on the real clock.
func TestCloseStoresEarlierCommitsButSettlesNoNoteBesideATransaction(t *testing.T) {
	r := newService(t).replica(withAlarms)
	o := r.startWithAlarm()
	o.commitAlarm("b")
	o.exec("BEGIN; INSERT INTO notes VALUES ('open')")
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, o.Close(canceled))
	require.Contains(t, r.log.String(), "a write transaction has not finished")
	require.Zero(t, r.requireWoken(earlyAlarm))
	require.Equal(t, "ab", r.start(acme).notes())
}

// A later owner's note is none of the former's business, and only the renewal reveals that owner.
func TestCloseOfAFormerOwnerDeletesNoNote(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		former := s.replica(withAlarms).startWithAlarm()
		next := s.replica(withAlarms)
		o := next.start(acme)
		o.commitAlarm("b")
		o.flush()
		require.NoError(t, former.Close(t.Context()))
		next.requireWoken(earlyAlarm)
	})
}

// Another cluster may have adopted the store since the owner last read the manifest, and have notes of its own.
func TestCloseDeletesNoNoteIfItCannotReadTheManifest(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		f := &faults{target: request{"get " + objects.Manifest, 1}, lasts: true}
		r := newSerialService(t).replica(withAlarms, f.install)
		o := r.startWithAlarm()
		o.exec("DELETE FROM leasenode_alarms")
		o.flush()
		f.start(nil)
		time.Sleep(manifestTrust + time.Second)
		require.NoError(t, o.Close(t.Context()))
		require.Zero(t, r.requireWoken(lateAlarm))
	})
}

// beginEdit returns an edit of "a" in which a command has added "b", and an alarm.
func (r *replica) beginEdit() *Edit {
	r.startWithAlarm().stop()
	edit, err := r.config.Store.BeginEdit(r.t.Context(), r.acquire(acme))
	require.NoError(r.t, err)
	r.t.Cleanup(edit.Close)
	command := connect(r.t, edit.Path())
	owner{connection: command}.commitAlarm("b")
	require.NoError(r.t, command.sql.Close())
	return edit
}

func TestEditStoresItsCommitsOrKeepsThemAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		r := newSerialService(t).replica(withAlarms, f.install)
		edit := r.beginEdit()
		synctest.Wait()
		f.start(nil)
		_, err := edit.Store(t.Context())
		f.heal()
		require.Equal(t, f.fails("put"), err != nil, err)
		if err == nil {
			r.requireWoken(earlyAlarm)
			require.Equal(t, "ab", r.start(acme).notes())
			return
		}
		isUnknown := errors.Is(err, lease.ErrOutcomeUnknown)
		path, err := edit.Keep()
		require.NoError(t, err)
		defer os.RemoveAll(filepath.Dir(path))
		edit.Close()
		require.Equal(t, "ab", connect(t, path).notes())
		if r.start(acme).notes() != "a" {
			require.True(t, isUnknown)
			r.requireWoken(earlyAlarm)
		}
	})
}

func TestEditReportsCommitsThatItCannotCaptureOrMerge(t *testing.T) {
	faults := localFaults()
	faults["restored file truncated"] = func(path, _ string) error {
		files, _ := filepath.Glob(filepath.Dir(path) + "/*.ltx")
		return os.Truncate(files[0], 120)
	}
	for name, inject := range faults {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := newSerialService(t).replica(withAlarms)
				edit := r.beginEdit()
				base := edit.chain[len(edit.chain)-1].Version
				next := catalog.Version{Epoch: r.config.Store.epoch(edit.held.Epoch()), TXID: base.TXID + 1}
				require.NoError(t, inject(edit.Path(), edit.copy.FilePath(catalog.File{Base: base, Version: next})))
				_, err := edit.Store(t.Context())
				require.Error(t, err)
				require.Equal(t, "a", r.start(acme).notes())
			})
		})
	}
}

// Whoever is told that the changes are kept stops looking for them.
func TestEditThatCannotBeKeptSaysSo(t *testing.T) {
	for name, fault := range map[string]func(*testing.T, *Edit){
		"no directory": func(t *testing.T, _ *Edit) { t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "absent")) },
		"no database":  func(t *testing.T, e *Edit) { require.NoError(t, os.Remove(e.Path())) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("TMPDIR", t.TempDir())
			synctest.Test(t, func(t *testing.T) {
				edit := newSerialService(t).replica(withAlarms).beginEdit()
				fault(t, edit)
				_, err := edit.Keep()
				require.Error(t, err)
			})
		})
	}
}

func TestEditThatHasLostItsLeaseStoresNothing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica(withAlarms)
		edit := r.beginEdit()
		r.acquire(acme)
		_, err := edit.Store(t.Context())
		require.Error(t, err)
		require.NotErrorIs(t, err, lease.ErrOutcomeUnknown)
		require.Equal(t, "a", r.start(acme).notes())
	})
}

// The captured file disappears while the marker or the note that precedes it is stored.
func TestCloseAndEditReportAFileThatTheyCannotOpen(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		f := new(faults)
		r := newSerialService(t).replica(withAlarms, f.install)
		edit, o := r.beginEdit(), r.start(neighborKey)
		synctest.Wait()
		f.start(func(request) {
			for _, dir := range []local.Dir{edit.copy.Dir, o.copy.Dir} {
				files, _ := filepath.Glob(string(dir) + "/*.ltx")
				for _, path := range files {
					_ = os.Remove(path)
				}
			}
		})
		_, err := edit.Store(t.Context())
		require.ErrorIs(t, err, os.ErrNotExist)
		o.commit("a")
		require.ErrorIs(t, o.Close(t.Context()), ErrNotStored)
	})
}

func TestRescueKeepsACopyThatItCannotLabel(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.expectsLoss = true
		o := r.start(acme).write("a", "b")
		synctest.Wait()
		files, err := r.takeFiles(o.copy.Dir, o.chainFiles())
		require.NoError(t, err)
		require.NoError(t, os.Mkdir(string(files.dir)+"/tenant.json", 0o700))
		o.rescue(files, errAbsent)
		require.Contains(t, r.log.String(), "erasing it will not delete that")
		require.Equal(t, []string{"ab"}, r.keptNotes())
	})
}

func TestCloseOfAManagerFailsIfItCannotDeleteItsWorkspace(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.start(acme).grow(2 * minCachedBytes).stop()
		defer obstruct(t, r.config.TempDir)()
		require.Error(t, r.Close(), "the cache still has the tenant's rows")
	})
}

// The application's exit ends its responses, whose barriers can reach the failure before the close does.
func TestCloseAfterExitReportsACaptureThatHasJustFailed(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		o := newSerialService(t).replica().start(acme).write("a")
		synctest.Wait()
		require.NoError(t, os.Mkdir(filepath.Join(filepath.Dir(o.Path()), "pages-1.1.2-from-1.1.1.ltx"), 0o700))
		o.commit("b")
		require.ErrorIs(t, o.Barrier().Wait(t.Context()), ErrNotStored)
		require.ErrorIs(t, o.CloseAfterExit(t.Context(), func() { t.Error("released") }), ErrNotStored)
	})
}
