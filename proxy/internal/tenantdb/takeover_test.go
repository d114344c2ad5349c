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
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// interruptedStore calls a hook after each listing, before each download of a file, and instead of each deletion.
type interruptedStore struct {
	objects.Store
	beforeGet func()
	afterList func()
	delete    func(names []string) error
}

func (s *interruptedStore) install(c *Config) {
	s.Store = c.Store.objects.Store
	c.Store.objects.Store = s
}

func (s *interruptedStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if strings.Contains(name, pages) && s.beforeGet != nil { // in that order, as the manifest is read at any time
		s.beforeGet()
	}
	return s.Store.Get(ctx, name, part)
}

func (s *interruptedStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	if s.afterList != nil {
		defer s.afterList()
	}
	return s.Store.List(ctx, dir, visit)
}

func (s *interruptedStore) Delete(ctx context.Context, names []string) error {
	if s.delete != nil && len(names) > 0 {
		return s.delete(names)
	}
	return s.Store.Delete(ctx, names)
}

// hangDeletions returns a store whose deletions report their names, and fail when the test ends.
func hangDeletions(t *testing.T) (*interruptedStore, <-chan []string) {
	deletions := make(chan []string)
	return &interruptedStore{delete: func(names []string) error {
		select {
		case deletions <- names:
		case <-t.Context().Done():
		}
		<-t.Context().Done()
		return objects.ErrUnavailable
	}}, deletions
}

func TestFormerOwnerCannotOverwriteItsSuccessor(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		former := s.replica().start(acme).write("a")
		next := s.replica().start(acme)
		former.write("x")
		next.write("b")
		former.write("y", "z")
		require.NoError(t, former.Close(t.Context()))
		require.Equal(t, "ab", s.replica().start(acme).notes())
	})
}

// evictingCluster rejects the renewals of a lease as it would after an eviction.
type evictingCluster struct{ *leasetest.Memory }

func (c evictingCluster) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	current, _ := c.Get(ctx, lease.GetRequest{Key: req.Key})
	current.Record.Evicted = true
	return lease.Result{}, &lease.LostError{Record: current.Record, Remaining: current.Remaining}
}

// failingStore fails the uploads of files while down is set.
type failingStore struct {
	objects.Store
	down *atomic.Bool
}

func (s failingStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	_, err := objects.Retry(ctx, 0, func(ctx context.Context, _ func()) (any, error) {
		if s.down.Load() && strings.Contains(name, pages) {
			return nil, objects.ErrUnavailable
		}
		return nil, s.Store.Put(ctx, name, content)
	})
	return err
}

// The lease is fenced after 8 s, and expires after 10 s, unless it is renewed. A job commits, and nobody else takes the key.
func TestUploadBeginsOnlyWhileTheLeaseRuns(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		renewAt, commitAt time.Duration
		storeDownUntil    time.Duration
		evicted           bool
		want              string
	}{
		"fenced and resumed":   {commitAt: 8500 * ms, renewAt: 9500 * ms, want: "ab"},
		"expired":              {commitAt: 11000 * ms, renewAt: 13000 * ms, want: "a"},
		"expired during retry": {commitAt: 1000 * ms, storeDownUntil: 11000 * ms, renewAt: 13000 * ms, want: "a"},
		"evicted":              {evicted: true, renewAt: 1000 * ms, commitAt: 3000 * ms, want: "ab"},
		"evicted and expired":  {evicted: true, renewAt: 1000 * ms, commitAt: 11000 * ms, want: "a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSerialService(t)
				var down atomic.Bool
				r := s.replica(func(c *Config) { c.Store.objects.Store = failingStore{c.Store.objects.Store, &down} })
				var cluster lease.Store = s.cluster
				if test.evicted {
					cluster = evictingCluster{s.cluster}
				}
				h, err := holder.New(cluster, holder.Config{
					TTL: 10 * time.Second, Margin: 2 * time.Second, Renewal: holder.Manual, Clock: s.clock, Logger: r.config.Log,
				})
				require.NoError(t, err)
				defer h.Close()
				held, err := h.Acquire(t.Context(), acme)
				require.NoError(t, err)
				d, err := r.Open(t.Context(), held)
				require.NoError(t, err)
				o := owner{d, connect(t, d.Path())}.write("a")

				down.Store(true)
				time.AfterFunc(test.storeDownUntil, func() { down.Store(false) })
				time.AfterFunc(test.renewAt, func() { _ = held.Renew(t.Context()) })
				time.Sleep(test.commitAt)
				o.commit("b")
				err = o.Barrier().Wait(t.Context())
				require.Equal(t, test.want == "ab", err == nil, err)
				require.NoError(t, o.Close(t.Context()))
				require.Equal(t, test.want, r.start(acme).notes())
			})
		})
	}
}

// The former owner's clock has stopped, so only the store shows that it has a successor.
func TestOpenRejectsAFormerOwner(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		former := r.acquire(acme)
		r.replica().start(acme).write("a")
		_, err := r.Open(t.Context(), former)
		require.Error(t, err)
	})
}

// A second copy would number its uploads from 1 again, and overwrite those of the first.
func TestOpenSucceedsOncePerEpoch(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a")
		_, err := r.Open(t.Context(), o.lease)
		require.Error(t, err)
		o.write("b")
		require.NoError(t, o.Close(t.Context()))
		_, err = r.Open(t.Context(), o.lease)
		require.Error(t, err)
		require.Equal(t, "ab", r.start(acme).notes())
	})
}

// The lease ends just before a download. If the next owner has deleted that file, the store is still not corrupt.
func TestOpenReportsALeaseThatEndsDuringTheRestore(t *testing.T) {
	for name, notes := range map[string][]string{"file kept": nil, "file deleted": {"b"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // the deletion can wait for deletionInterval
				s := newSerialService(t)
				next := s.replica(withoutHistory)
				next.start(acme).write("a").stop()
				held := s.acquire(acme)
				store := &interruptedStore{beforeGet: sync.OnceFunc(func() {
					require.NoError(t, held.Release(t.Context()))
					next.start(acme).write(notes...)
					s.await("the garbage is deleted", func() bool {
						paths, _ := s.files(pages)
						return len(paths) == 1
					})
				})}
				_, err := s.replica(store.install).Open(t.Context(), held)
				require.ErrorAs(t, err, new(*lease.FencedError))
				require.NotErrorIs(t, err, ErrCorrupt)
			})
		})
	}
}

// unerasableStore rejects the marker with which an erasure begins.
type unerasableStore struct{ objects.Store }

func (s unerasableStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if strings.Contains(name, erasureSuffix) {
		return objects.ErrUnavailable
	}
	return s.Store.Put(ctx, name, content)
}

// No erasure begins, so only the forgotten floor keeps the old objects from being restored.
func TestForgetDuringAnUploadLeavesAnEmptyDatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica(func(c *Config) { c.Store.objects.Store = unerasableStore{c.Store.objects.Store} })
		o := r.start(acme).write("a")
		release := r.objects.hold(t)
		r.objects.requests.Store(0)
		o.commit("late")
		r.await("the upload has begun", func() bool { return r.objects.requests.Load() > 0 })
		require.NoError(t, o.lease.Forget(t.Context()))
		release()
		require.ErrorIs(t, o.Barrier().Wait(t.Context()), ErrNotStored)
		o.stop()

		require.Empty(t, r.start(acme).notes())
		r.start(acme).write("b")
		require.Equal(t, "b", r.start(acme).notes())
	})
}

// A deletion can stop after any object, in any order, and while its owner keeps writing.
func TestDeletionOfPartOfTheGarbageKeepsTheHead(t *testing.T) {
	for name, reorder := range map[string]func([]string){
		"forward":  slices.Sort[[]string],
		"backward": slices.Reverse[[]string],
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				s.replica().start(acme).write("a", "b", "c").stop()
				store, garbage := hangDeletions(t)
				o := s.replica(withoutHistory, store.install).start(acme).write("d")
				names := <-garbage
				require.Greater(t, len(names), 2)
				o.write("e")
				reorder(names)
				for _, name := range names {
					require.NoError(t, os.Remove(filepath.Join(s.dir, name)))
					notes, err := s.export(time.Time{})
					require.NoError(t, err, name)
					require.Equal(t, "abcde", notes, name)
				}
			})
		})
	}
}
