//go:build unix

package tenantdb

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

const neighborKey = "notes/a-neighbor-with-a-longer-name"

// populate gives each key several objects of every kind. No replica is left.
func (s *service) populate(keys ...string) {
	r := s.replica(withAlarms)
	for _, key := range keys {
		for _, note := range []string{"a", "b", "c"} {
			o := r.start(key)
			o.exec("CREATE TABLE IF NOT EXISTS leasenode_alarms (at); INSERT INTO leasenode_alarms VALUES (2e9)")
			o.write(note).stop()
		}
	}
	require.NoError(s.t, r.cleanUp(s.t.Context())) // which writes the history
	require.NoError(s.t, r.Close())
	for _, key := range keys {
		for _, root := range []string{tenantsDir, historyDir, alarmsDir, indexDir} {
			require.Contains(s.t, strings.Join(s.objectsOf(key), " "), root+"/")
		}
	}
}

// objectsOf returns the names of all that the store has of a key.
func (s *service) objectsOf(key string) []string {
	t := s.store(Location{s.dir, "notes"}).tenant(key)
	return slices.DeleteFunc(s.tenantObjects(), func(name string) bool {
		return name != t.indexName() && !strings.Contains(name, t.dirIn(""))
	})
}

// leaveKeptCopy puts a kept copy of the key's first epoch in tempDir.
func (s *service) leaveKeptCopy(tempDir, key string) string {
	store := s.store(Location{s.dir, "notes"})
	require.NoError(s.t, s.bind(store))
	dir, err := local.NewKeptDir(tempDir)
	require.NoError(s.t, err)
	require.NoError(s.t, store.tenant(key).writeLabel(dir, store.epoch(1)))
	require.NoError(s.t, os.WriteFile(dir.Path(), []byte("rows"), 0o600))
	return string(dir)
}

// failErasure has a replica try once to erase acme. It must report any failure.
func (s *service) failErasure(f *faults, tempDir string) *replica {
	r := s.replica(withAlarms, f.install, inDirectory(tempDir))
	synctest.Wait()
	f.start(nil)
	s.forget(acme)
	synctest.Wait()
	f.heal()
	require.Equal(s.t, !f.isHealthy(), strings.Contains(s.log.String(), "cannot erase"))
	return r
}

func TestErasureIsRepeatedAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		s.populate(acme, neighborKey)
		tempDir, others := s.tempDir(), s.objectsOf(neighborKey)
		kept, keptOfNeighbor := s.leaveKeptCopy(tempDir, acme), s.leaveKeptCopy(tempDir, neighborKey)
		s.failErasure(f, tempDir)
		if strings.Contains(s.log.String(), "erased a forgotten database") {
			require.Empty(t, s.objectsOf(acme))
		}

		time.Sleep(maintenanceRetryDelay + time.Second)
		require.Equal(t, others, s.tenantObjects())
		require.NoDirExists(t, kept)
		require.DirExists(t, keptOfNeighbor)
	})
}

func TestErasureIsFinishedByTheNextProcessAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		s.populate(acme)
		require.NoError(t, s.failErasure(f, s.tempDir()).Close())
		if f.fails("list history", "list alarms") { // a policy may deny those
			paths, _ := s.files(pages)
			require.Empty(t, paths)
		} else {
			require.False(t, f.followed("delete"))
		}

		r := s.replica(withAlarms)
		synctest.Wait()
		for _, name := range s.tenantObjects() {
			require.Contains(t, name, erasureSuffix, "only that marker, which has no data, may wait for the cleanup")
		}
		require.NoError(t, r.cleanUp(t.Context()))
		s.awaitNoObjects()
	})
}

// The key is in use again before a replica gets to its erasure.
func TestErasureSparesTheNextOwnerAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		s.populate(acme)
		s.forget(acme)
		erased := s.objectsOf(acme)
		next := s.replica(withAlarms, func(c *Config) { c.Store.objects.Store = unerasableStore{c.Store.objects.Store} })
		o := next.start(acme)
		o.exec("CREATE TABLE leasenode_alarms AS SELECT 2e9 AS at")
		o.write("new").stop()
		require.NoError(t, next.Close())
		want := slices.DeleteFunc(s.objectsOf(acme), func(name string) bool {
			return slices.Contains(erased, name) && name != o.tenant.indexName()
		})

		f.start(nil)
		r := s.replica(withAlarms, f.install)
		synctest.Wait()
		f.heal()
		time.Sleep(maintenanceRetryDelay + time.Second)
		require.Equal(t, want, s.tenantObjects())
		require.Equal(t, "new", r.start(acme).notes())
	})
}

// Each is all that an earlier erasure has left, so no other object leads to it.
func TestStartErasesEachKindOfRemainsAfterAnyFailure(t *testing.T) {
	for _, remains := range []string{indexDir, historyDir, "kept copy"} {
		t.Run(remains, func(t *testing.T) {
			failEach(t, false, func(t *testing.T, f *faults) {
				s := newSerialService(t)
				s.populate(acme)
				tempDir := s.tempDir()
				kept := s.leaveKeptCopy(tempDir, acme)
				for name, path := range map[string]string{
					indexDir: filepath.Join(s.dir, indexDir), historyDir: filepath.Join(s.dir, historyDir),
					alarmsDir: filepath.Join(s.dir, alarmsDir), tenantsDir: filepath.Join(s.dir, tenantsDir), "kept copy": kept,
				} {
					if name != remains {
						require.NoError(t, os.RemoveAll(path))
					}
				}
				s.forget(acme)

				f.start(nil)
				s.replica(withAlarms, f.install, inDirectory(tempDir))
				synctest.Wait()
				f.heal()
				time.Sleep(maintenanceRetryDelay + time.Second)
				for _, name := range s.tenantObjects() {
					require.Contains(t, name, erasureSuffix)
				}
				require.NoDirExists(t, kept)
			})
		})
	}
}

func TestScanErasesANoteThatHasArrivedLate(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica(withAlarms)
		s.forget(acme)
		synctest.Wait()
		late := r.config.Store.tenant(acme).noteName(catalog.Epoch{Generation: 1, Lease: 1}, time.Now())
		require.NoError(t, r.config.Store.putBytes(t.Context(), late, nil))
		require.NoError(t, r.ScanNotes(t.Context(), func(key string, _ Note) { t.Errorf("%s would be woken", key) }))
		s.awaitNoObjects()
	})
}

// obstruct puts a file in the place of a directory, which then fails even for root.
func obstruct(t *testing.T, dir string) (undo func()) {
	require.NoError(t, os.Rename(dir, dir+".away"))
	require.NoError(t, os.WriteFile(dir, nil, 0o600))
	return func() {
		require.NoError(t, os.Remove(dir))
		require.NoError(t, os.Rename(dir+".away", dir))
	}
}

func TestErasureOfAKeptCopyIsRepeatedAfterALocalFailure(t *testing.T) {
	for _, failing := range []string{"listing", "deletion"} {
		t.Run(failing, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s, f := newSerialService(t), new(faults)
				s.populate(acme)
				tempDir := s.tempDir()
				kept := []string{s.leaveKeptCopy(tempDir, acme), s.leaveKeptCopy(tempDir, acme)}
				slices.Sort(kept)
				s.replica(withAlarms, f.install, inDirectory(tempDir))
				synctest.Wait()

				var undo func()
				if failing == "listing" {
					undo = obstruct(t, tempDir)
				} else { // the cluster is asked between the read of the label and the deletion
					once := sync.OnceFunc(func() { undo = obstruct(t, kept[0]) })
					f.start(func(request) { once() })
				}
				s.forget(acme)
				synctest.Wait()
				require.Contains(t, s.log.String(), "cannot erase")
				require.Empty(t, s.tenantObjects(), "the store need not wait for the disk")
				undo()
				s.awaitErased(kept[0])
				s.awaitErased(kept[1])
			})
		})
	}
}

// The keys are queued together, and those in the middle keep failing.
func TestErasureThatFailsNeitherDelaysNorHidesAnother(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		keys := []string{"notes/1", acme, neighborKey, "notes/z"}
		s.populate(keys...)
		store := &interruptedStore{}
		var mu sync.Mutex
		failing := []string{"t-Acme-", "t-a-neighbor-"}
		store.delete = func(names []string) error {
			mu.Lock()
			defer mu.Unlock()
			if slices.ContainsFunc(failing, func(dir string) bool { return strings.Contains(names[0], dir) }) {
				return errInjected
			}
			return store.Store.Delete(t.Context(), names)
		}
		for _, key := range keys {
			s.forget(key)
		}
		s.replica(withAlarms, store.install)
		synctest.Wait()
		require.Empty(t, append(s.objectsOf(keys[0]), s.objectsOf(keys[3])...))

		time.Sleep(3 * maintenanceRetryDelay)
		mu.Lock()
		failing = nil
		mu.Unlock()
		s.awaitNoObjects()
	})
}

// lateStore completes an upload even if its caller has given up.
type lateStore struct{ objects.Store }

func (s lateStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	return s.Store.Put(context.WithoutCancel(ctx), name, content)
}

// The erasure has finished when the tenant's data arrives in the store, or in a kept copy.
func TestErasureIsRepeatedForWhatItHasOvertaken(t *testing.T) {
	for name, overtaken := range map[string]func(r *replica, o owner, erase func()){
		"upload": func(_ *replica, o owner, _ func()) {
			o.commit("late")
			_ = o.Close(o.t.Context())
		},
		"repair": func(_ *replica, o owner, _ func()) { require.NoError(o.t, o.audit(o.t.Context())) },
		"rescue": func(r *replica, o owner, erase func()) {
			files, err := r.takeFiles(o.copy.Dir, o.chainFiles())
			require.NoError(r.t, err)
			erase()
			o.rescue(files, errAbsent)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				f := new(faults)
				r := newSerialService(t).replica(func(c *Config) { c.Store.objects.Store = lateStore{c.Store.objects.Store} }, f.install)
				o := r.loseFiles()
				erase := func() {
					assert.NoError(t, o.lease.Forget(t.Context()))
					time.Sleep(time.Second)
					assert.Empty(t, r.tenantObjects())
				}
				f.start(func(r request) {
					if r == (request{"put tenants/pages", 1}) {
						erase()
					}
				})
				overtaken(r, o, erase)
				synctest.Wait()
				require.Contains(t, r.log.String(), "erased a forgotten database")
				require.Empty(t, r.tenantObjects())
				require.Empty(t, r.keptNotes())
			})
		})
	}
}
