//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// The tests of cmd/leasenode have real clusters, which can be restored and can retire keys.

func TestBindAllowsOneStorePerService(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		results := make(chan error)
		for range 2 {
			store := s.store(Location{t.TempDir(), "notes"})
			go func() { results <- s.bind(store) }()
		}
		firstErr, secondErr := <-results, <-results
		require.NotEqual(t, firstErr == nil, secondErr == nil, "exactly one of two directories is accepted")

		require.NoError(t, s.bind(s.store(Location{s.dir, "blog"})))
		require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), `belongs to the service "blog"`)
	})
}

// hookedStore calls a hook before each Put.
type hookedStore struct {
	objects.Store
	beforePut func(name string)
}

func (s hookedStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	s.beforePut(name)
	return s.Store.Put(ctx, name, content)
}

// One cluster is paused before it stores its claim or its manifest, and the other binds meanwhile.
func TestBindAllowsOneClusterPerStore(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		for _, pausedAt := range []string{objects.ClaimsDir, objects.Manifest} {
			s := newSerialService(t)
			var otherErr error
			store := s.store(Location{s.dir, "notes"})
			store.objects.Store = hookedStore{store.objects.Store, func(name string) {
				if strings.HasPrefix(name, pausedAt) {
					otherErr = s.store(Location{s.dir, "notes"}).Bind(t.Context(), leasetest.NewMemory(s.clock), s.clock)
				}
			}}
			err := s.bind(store)
			require.NotEqual(t, err == nil, otherErr == nil, pausedAt)
			require.ErrorIs(t, errors.Join(err, otherErr), ErrWrongStore)
		}
	})
}

func TestBindAcceptsALinkToTheDirectoryButNotToACopy(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		require.NoError(t, s.bind(s.store(Location{s.dir, "notes"})))
		linkTo := func(dir string) *Store {
			link := filepath.Join(t.TempDir(), "link")
			require.NoError(t, os.Symlink(dir, link))
			return s.store(Location{link, "notes"})
		}
		require.NoError(t, s.bind(linkTo(s.dir)))

		copied := t.TempDir()
		require.NoError(t, os.CopyFS(copied, os.DirFS(s.dir)))
		require.ErrorContains(t, s.bind(linkTo(copied)), "it is a copy of "+s.dir)
		require.ErrorContains(t, s.bind(linkTo(t.TempDir())), "AWS_ENDPOINT_URL, and --endpoints. Only if the change is intended")
	})
}

func TestBindFinishesAFirstUseThatHasCrashed(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		store := s.store(Location{s.dir, "notes"})
		crashing := &crashingStore{Store: store.objects.Store, successes: 1} // the claim
		store.objects.Store = crashing
		require.ErrorIs(t, s.bind(store), errCrashed)
		require.FileExists(t, filepath.Join(s.dir, objects.Manifest))
		s.replica().start(acme).write("a")
	})
}

func TestBindRejectsTenantsWithoutAManifest(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		r.start(acme).write("a")
		require.NoError(t, r.Close())
		require.NoError(t, os.Remove(filepath.Join(s.dir, objects.Manifest)))
		s.cluster = leasetest.NewMemory(s.clock)
		require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), "has tenants but no manifest")
	})
}

var errCrashed = errors.New("crashed")

// crashingStore fails a Put after it has taken effect, once that many have succeeded.
type crashingStore struct {
	objects.Store
	successes int
}

func (s *crashingStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if err := s.Store.Put(ctx, name, content); err != nil || s.successes == 0 {
		return errors.Join(err, errCrashed)
	}
	s.successes--
	return nil
}

// administrator evicts by releasing a lease in its owner's name, and then waiting until that owner knows.
type administrator struct {
	*leasetest.Memory
	evicted func()
}

func (a administrator) Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error) {
	current, _ := a.Get(ctx, lease.GetRequest{Key: req.Key})
	defer a.evicted()
	return a.Release(ctx, lease.ReleaseRequest{Key: req.Key, Owner: current.Record.Owner, Epoch: req.Epoch})
}

func (administrator) Retire(context.Context, lease.RetireRequest) ([]lease.Outcome, error) {
	return nil, errors.ErrUnsupported
}

func (s *service) adopt(store *Store) error {
	_, err := store.Adopt(s.t.Context(), administrator{s.cluster, func() {}}, func(Adoption) error { return nil })
	return err
}

// stalledManifest delays reads of the manifest, so that a replica does not learn of an adoption in the background.
type stalledManifest struct {
	objects.Store
	resume chan struct{}
}

func (s stalledManifest) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if name == objects.Manifest && !wakeup.Await(ctx, s.resume) {
		return nil, context.Cause(ctx)
	}
	return s.Store.Get(ctx, name, part)
}

// The former cluster keeps running, and its owner writes throughout the adoption.
func TestAdoptionKeepsEveryWriteThatTheFormerClusterAcknowledges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		for range 5 {
			s.acquire(acme) // so that the new cluster's epochs are lower
		}
		resume := make(chan struct{})
		former := s.replica(func(c *Config) { c.Store.objects.Store = stalledManifest{c.Store.objects.Store, resume} })
		o := former.start(acme).write("a")
		acknowledged := make(chan string)
		go func() {
			notes := "a"
			for o.commit("b"); o.Barrier().Wait(t.Context()) == nil && len(notes) < 100; o.commit("b") {
				notes += "b"
				time.Sleep(500 * time.Millisecond)
			}
			acknowledged <- notes
		}()

		s.cluster = leasetest.NewMemory(s.clock)
		require.NoError(t, s.adopt(s.store(Location{s.dir, "notes"})))
		restored := s.replica().start(acme).write("c").notes()
		require.Contains(t, restored, <-acknowledged)

		close(resume)
		<-former.Context().Done()
		require.ErrorIs(t, context.Cause(former.Context()), ErrWrongStore)
		require.Equal(t, restored, s.replica().start(acme).notes())
	})
}

// Only the cluster can tell a replica on the former store.
func TestAdoptionOfACopyDeposesTheOwnersOnTheOriginal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		former := s.replica()
		o := former.start(acme).write("a")
		moved := t.TempDir()
		require.NoError(t, os.CopyFS(moved, os.DirFS(s.dir)))
		o.write("b")

		var startErr error
		cluster := administrator{s.cluster, func() { startErr = former.startError("notes/other") }}
		adoption, err := s.store(Location{moved, "notes"}).Adopt(t.Context(), cluster, func(Adoption) error { return nil })
		require.NoError(t, err)
		require.ErrorIs(t, startErr, ErrWrongStore, "a lease that is granted during the adoption is of no use")
		require.Error(t, o.lease.Renew(t.Context()))
		require.Equal(t, []string{acme}, adoption.Behind)
		require.Equal(t, 1, adoption.Owners)
		require.True(t, adoption.KeepsEpochs)

		require.ErrorIs(t, s.bind(s.store(Location{s.dir, "notes"})), ErrWrongStore)
		s.dir = moved
		require.Equal(t, "a", s.replica().start(acme).notes())
	})
}

// The former store changes while the command waits for its confirmation.
func TestAdoptionComparesTheStoresAgainAfterDeposing(t *testing.T) {
	for wantErr, change := range map[string]func(*service) (undo func()){
		"has gained data meanwhile, at least for " + acme: func(*service) func() { return func() {} },
		"cannot read": (*service).unmount,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSerialService(t)
			o := s.replica().start(acme).write("a")
			moved := Location{t.TempDir(), "notes"}
			require.NoError(t, os.CopyFS(moved.URL, os.DirFS(s.dir)))

			var undo func()
			_, err := s.store(moved).Adopt(t.Context(), administrator{s.cluster, func() {}}, func(a Adoption) error {
				require.Empty(t, a.Behind)
				o.write("b")
				undo = change(s)
				return nil
			})
			require.ErrorContains(t, err, wantErr)
			undo()
			require.ErrorContains(t, s.bind(s.store(moved)), "has not finished")
			require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), "has not finished")

			repeated, _ := s.store(moved).Adopt(t.Context(), administrator{Memory: s.cluster}, func(Adoption) error { return errCrashed })
			require.Equal(t, []string{acme}, repeated.Behind, "a repetition without a new copy warns")

			require.NoError(t, os.RemoveAll(moved.URL))
			require.NoError(t, os.CopyFS(moved.URL, os.DirFS(s.dir)))
			require.NoError(t, s.adopt(s.store(moved)))
			s.dir = moved.URL
			require.Equal(t, "ab", s.replica().start(acme).notes())
		})
	}
}

func TestAdoptionNoticesNewDataOfATenantThatWasAlreadyBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).write("a")
		moved := Location{t.TempDir(), "notes"}
		require.NoError(t, os.CopyFS(moved.URL, os.DirFS(s.dir)))
		o.write("b")
		_, err := s.store(moved).Adopt(t.Context(), administrator{s.cluster, func() {}}, func(a Adoption) error {
			require.Equal(t, []string{acme}, a.Behind)
			o.write("c")
			return nil
		})
		require.ErrorContains(t, err, "has gained data meanwhile")
		require.NoError(t, s.adopt(s.store(moved)), "the loss is now confirmed")
	})
}

// As for a rehearsal of a recovery.
func TestAdoptionOfACopyByAnotherClusterIgnoresWritesToTheOriginal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).write("a")
		copied := Location{t.TempDir(), "notes"}
		require.NoError(t, os.CopyFS(copied.URL, os.DirFS(s.dir)))
		_, err := s.store(copied).Adopt(t.Context(), administrator{leasetest.NewMemory(s.clock), func() {}},
			func(Adoption) error {
				o.write("b")
				return nil
			})
		require.NoError(t, err)
		require.Equal(t, "abc", o.write("c").notes())
	})
}

func TestAdoptionNamesTheTenantsOfAnUnfinishedCopy(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		for _, name := range []string{"absent", "complete", "markers", "truncated"} {
			r.start("notes/" + name).write("a").stop()
		}
		copied := s.store(Location{t.TempDir(), "notes"})
		require.NoError(t, os.CopyFS(copied.location(), os.DirFS(s.dir)))
		dirOf := func(name string) string { return filepath.Join(copied.location(), copied.tenant("notes/"+name).dir) }
		const snapshot = "/pages-1.1.1-from-0.0.0.ltx"
		require.NoError(t, os.RemoveAll(dirOf("absent")))
		require.NoError(t, os.Remove(dirOf("markers")+snapshot))
		require.NoError(t, os.Truncate(dirOf("truncated")+snapshot, 100))

		adoption, err := copied.Adopt(t.Context(), administrator{Memory: s.cluster}, func(Adoption) error { return errCrashed })
		require.ErrorIs(t, err, errCrashed)
		require.Equal(t, []string{"notes/absent", "notes/markers", "notes/truncated"}, adoption.Behind)
		require.Equal(t, []string{"notes/markers"}, adoption.Incomplete)
	})
}

// The adoption crashes after each of its two writes to the store, and is repeated.
func TestAdoptionCanBeRepeatedAfterACrash(t *testing.T) {
	for successes := range 2 {
		for _, change := range []func(*service){
			func(s *service) { s.cluster = leasetest.NewMemory(s.clock) },
			func(s *service) {
				require.NoError(s.t, os.Rename(s.dir, s.dir+"2"))
				s.dir += "2"
			},
		} {
			synctest.Test(t, func(t *testing.T) {
				s := newSerialService(t)
				r := s.replica()
				r.start(acme).write("a").stop()
				require.NoError(t, r.Close())
				change(s)

				store := s.store(Location{s.dir, "notes"})
				store.objects.Store = &crashingStore{Store: store.objects.Store, successes: successes}
				require.ErrorIs(t, s.adopt(store), errCrashed)
				if successes == 0 {
					require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), "has not finished")
				}
				require.NoError(t, s.adopt(s.store(Location{s.dir, "notes"})))
				o := s.replica().start(acme).write("b")
				require.NoError(t, s.adopt(s.store(Location{s.dir, "notes"})), "a repetition after success changes nothing")
				require.Equal(t, "abc", o.write("c").notes())
			})
		}
	}
}

func TestGenerationStaysOnlyForTheClusterOrALaterRestore(t *testing.T) {
	a := binding{Store: "s", Cluster: "A", Generation: 3, Serial: 5}
	b := binding{Store: "s", Cluster: "B", Generation: 3, Serial: 1e15}
	other := binding{Store: "other", Cluster: "A", Generation: 3, Serial: 6}
	for name, test := range map[string]struct {
		pairing
		want uint64
	}{
		"move":                             {pairing{manifest: a, record: a, recordEpoch: 1, cluster: "A"}, 3},
		"restore":                          {pairing{manifest: a, record: a, recordEpoch: 1e15, cluster: "B"}, 3},
		"return to the original":           {pairing{manifest: b, record: a, recordEpoch: 9, cluster: "A"}, 4},
		"restore that has used a copy":     {pairing{manifest: a, record: b, recordEpoch: 1e15, cluster: "B"}, 4},
		"cluster that has used another":    {pairing{manifest: a, record: other, recordEpoch: 9, cluster: "A"}, 4},
		"new cluster":                      {pairing{manifest: a, cluster: "C"}, 4},
		"empty store":                      {pairing{record: a, recordEpoch: 1, cluster: "A"}, 1},
		"restore from before an adoption":  {pairing{manifest: b, record: a, recordEpoch: 2e15, cluster: "C"}, 4},
		"restore of a backup without them": {pairing{manifest: a, recordEpoch: 0, cluster: "B"}, 4},
	} {
		require.Equal(t, test.want, test.nextGeneration(nil), name)
	}
}

// Proxies, imports and edits all begin with Bind.
func TestBindRejectsRootInTheDirectoryOfAnotherUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a directory to another user")
	}
	s := newService(t)
	require.NoError(t, os.Chown(filepath.Dir(s.dir), 65534, 65534))
	require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), "belongs to user")
	require.ErrorContains(t, s.adopt(s.store(Location{s.dir, "notes"})), "belongs to user")

	shared := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(shared, "tenants"), 0o750))
	require.NoError(t, os.Chown(filepath.Join(shared, "tenants"), 65534, 65534))
	require.ErrorContains(t, s.bind(s.store(Location{shared, "notes"})), "belongs to user")
}
