package integration_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// A cluster that was replaced, or restarted from an old copy of its data, would grant the same epochs again. So a
// client remembers the ID of its cluster, and the highest log index that it has seen, and checks what it talks to:
//
//	another ID                                             fails with WRONG_CLUSTER
//	another ID, restored from a backup of its own cluster  is accepted from then on
//	the same ID, with a lower index                        fails with ROLLED_BACK

// restoreJump is how far a restore raises the epochs. A higher epoch was therefore granted after a restore.
const restoreJump = 1000

// site is a fixed address that hosts successive single-node clusters.
type site struct {
	*cluster
	ctx context.Context
}

func startSite(t *testing.T) *site { return startSiteOn(t, new(pipenet.Loopback)) }

func startSiteOn(t *testing.T, network nodetest.Network) *site {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	s := &site{cluster: newClusterOn(t, network, 1), ctx: ctx}
	s.StartNodes()
	return s
}

func (s *site) id() string {
	status, err := s.Client(nil).Status(s.ctx)
	require.NoError(s.t, err)
	return status.ClusterID
}

// snapshot returns a copy of the data directory.
func (s *site) snapshot() string {
	s.Stop(0)
	dir := s.t.TempDir()
	require.NoError(s.t, os.CopyFS(dir, os.DirFS(s.Config(0).DataDir)))
	s.Start(0)
	return dir
}

// revert restarts the node from a copy that [site.snapshot] has made.
func (s *site) revert(snapshot string) {
	s.Stop(0)
	require.NoError(s.t, os.RemoveAll(s.Config(0).DataDir))
	require.NoError(s.t, os.CopyFS(s.Config(0).DataDir, os.DirFS(snapshot)))
	s.Start(0)
}

func (s *site) backup() (path string) {
	path = filepath.Join(s.t.TempDir(), "backup")
	_, err := backup.Save(path, func(w io.Writer) error { return s.Client(nil).Backup(s.ctx, w) })
	require.NoError(s.t, err)
	return path
}

func (s *site) restore(path string) {
	r, err := backup.Prepare(path, backup.Options{Now: time.Now(), Jump: restoreJump, HoldOff: new(time.Duration)})
	require.NoError(s.t, err)
	_, err = r.Run(s.ctx, s.Client(nil), func(lease.RestoreProgress) {})
	require.NoError(s.t, err)
}

// replace saves a backup, starts a new cluster, and returns a function that restores the backup.
func (s *site) replace() (restore func()) {
	path := s.backup()
	s.Stop(0)
	require.NoError(s.t, os.RemoveAll(s.Config(0).DataDir))
	var starting sync.WaitGroup
	starting.Go(func() { s.Start(0) })
	_, err := s.Client(nil).Init(s.ctx, lease.InitRequest{})
	starting.Wait()
	require.NoError(s.t, err)
	return func() { s.restore(path) }
}

func (s *site) replaceAndRestore() {
	restore := s.replace()
	restore()
}

// acquire takes key through c, whichever cluster c talks to. The site provides only the context, as it does for get.
func (s *site) acquire(c *client.Client, key string) error {
	_, err := c.Acquire(s.ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Hour})
	return err
}

func (s *site) get(c *client.Client) error {
	_, err := c.Get(s.ctx, lease.GetRequest{Key: "k"})
	return err
}

// holder returns a holder, and a function that waits until it has logged text.
func (s *site) holder(c *client.Client) (_ *holder.Holder, awaitLog func(text string)) {
	log, err := os.Create(filepath.Join(s.t.TempDir(), "log"))
	require.NoError(s.t, err)
	h, err := holder.New(c, holder.Config{
		Owner:  "h",
		TTL:    time.Hour,
		Clock:  s.clock,
		Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		h.Close()
		_ = log.Close()
	})
	return h, func(text string) {
		polltest.Eventually(s.t, time.Minute, "a log line with "+text, func() bool {
			return strings.Contains(string(read(s.t, log.Name())), text)
		})
	}
}

// run makes h wait for key in the background. The returned function waits for the grant, and checks that its epoch is
// from after a restore.
func (s *site) run(h *holder.Holder, key string) (awaitRestored func()) {
	var running sync.WaitGroup
	var err error
	running.Go(func() {
		err = h.Run(s.ctx, key, func(_ context.Context, l *holder.Lease) error {
			if l.Epoch() <= restoreJump {
				return errors.New("accepted a grant from before the restore")
			}
			return nil
		})
	})
	s.t.Cleanup(running.Wait)
	return func() {
		running.Wait()
		require.NoError(s.t, err)
	}
}

func TestClusterIDMismatchIsRejectedOnEveryTransport(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		own := startSite(t)
		other := startSiteOn(t, own.Network())
		want := lease.WrongClusterError{Expected: own.id(), Actual: other.id()}
		c := other.Client(nil, client.WithClusterID(want.Expected))

		// c expects the cluster own, but talks to other. Every kind of call must fail, and name both IDs.
		_, unaryErr := c.List(own.ctx, lease.ListRequest{})
		_, adminErr := c.ChangeSettings(own.ctx, map[string]uint64{"max-keys": 5})
		_, waitErr := c.Acquire(own.ctx, lease.AcquireRequest{
			Key:   "k",
			Owner: "o",
			TTL:   time.Hour,
			Wait:  20 * time.Millisecond,
		})
		for name, err := range map[string]error{
			"unary":       unaryErr,
			"admin":       adminErr,
			"wait":        waitErr,
			"call stream": own.acquire(c, "k"),
			"watch":       tryWatch(own.ctx, c, lease.WatchRequest{Sync: true}),
			"backup":      c.Backup(own.ctx, io.Discard),
		} {
			if got, ok := errors.AsType[*lease.WrongClusterError](err); !ok || *got != want {
				t.Errorf("%s: got %v, want %v", name, err, &want)
			}
		}

		// A client with endpoints in both clusters uses only the expected cluster.
		mixed, err := own.Dial([]string{other.APIs[0], own.APIs[0]}, client.WithClusterID(want.Expected))
		require.NoError(t, err)
		defer mixed.Close()
		require.NoError(t, own.acquire(mixed, "k"))
		require.NoError(t, other.acquire(other.Client(nil), "k")) // still free there

		// Over HTTP, a header has the expected ID. Every response names the actual ID, and a linearizable read also
		// reports its log index.
		for _, test := range []struct {
			path, id string
			status   int
			hasIndex bool
		}{
			{path: "leases", id: "", status: http.StatusOK, hasIndex: true},
			{path: "leases", id: want.Actual, status: http.StatusOK, hasIndex: true},
			{path: "leases?stale=true", id: want.Actual, status: http.StatusOK},
			{path: "leases", id: want.Expected, status: http.StatusPreconditionFailed},
			{path: "leases", id: "not an ID", status: http.StatusBadRequest},
			{path: "watch", id: want.Actual, status: http.StatusOK},
			{path: "watch", id: want.Expected, status: http.StatusPreconditionFailed},
		} {
			req, err := http.NewRequestWithContext(own.ctx, http.MethodGet, "http://"+other.APIs[0]+"/v1/"+test.path, nil)
			require.NoError(t, err)
			req.Close = true
			req.Header.Set(wire.ClusterHeader, test.id)
			resp, err := other.httpClient().Do(req)
			require.NoError(t, err)
			_ = resp.Body.Close()
			assert.Equal(t, test.status, resp.StatusCode, "%+v", test)
			assert.Equal(t, want.Actual, resp.Header.Get(wire.ClusterHeader), "%+v", test)
			assert.Equal(t, test.hasIndex, resp.Header.Get(wire.IndexHeader) != "", "index header of %+v", test)
		}
	})
}

// Clients reject a new cluster at the same address until it is restored from a backup of theirs. Then they
// follow it, and reject the original cluster if it returns.
func TestClientsFollowRestoresForwardOnly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t)
		c := s.Client(nil)
		first := s.id()
		require.NoError(t, s.acquire(c, "k"))
		original := s.snapshot()
		// An observer and a holder run throughout the replacement. The holder has to wait, because "k" is held.
		observed, stop := iter.Pull2(s.Client(nil).Observe(s.ctx, "k"))
		defer stop()
		_, err, _ := observed()
		require.NoError(t, err)
		h, awaitLog := s.holder(c)
		awaitRestored := s.run(h, "k")

		// The holder rejects the new cluster. After the restore, the holder and the observer both continue in it.
		restore := s.replace()
		awaitLog("belongs to cluster " + s.id() + ", but the client expects cluster " + first)
		restore()
		awaitRestored()
		if result, err, _ := observed(); err != nil || result.Record.Epoch <= restoreJump {
			t.Errorf("observed %+v, %v, want the restored record", result, err)
		}

		// A client that expects the first cluster also follows two restores in a row.
		s.replaceAndRestore()
		require.NoError(t, s.get(s.Client(nil, client.WithClusterID(first))))

		// c has moved on, and never goes back.
		s.revert(original)
		if err := s.get(c); lease.CodeOf(err) != lease.CodeWrongCluster {
			t.Errorf("Get() on the replaced cluster = %v, want WRONG_CLUSTER", err)
		}
	})
}

// The node restarts from an old copy of its data. A holder that has seen later entries trusts none of its
// leases, even those in the copy, and acquires nothing until the cluster is restored.
func TestHolderFencesAllLeasesAfterARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t)
		c := s.Client(nil)
		h, awaitLog := s.holder(c)
		kept, err := h.Acquire(s.ctx, "kept")
		require.NoError(t, err)
		snapshot := s.snapshot()
		forgotten, err := h.Acquire(s.ctx, "forgotten")
		require.NoError(t, err)
		for range 100 { // so far ahead that the reverted node's own periodic entries do not catch up
			require.NoError(t, kept.Renew(s.ctx))
		}

		s.revert(snapshot)
		// The first acquire reveals the rollback. The second is not even sent, so its key stays free.
		for _, key := range []string{"forgotten", "unsent"} {
			if _, err := h.Acquire(s.ctx, key); lease.CodeOf(err) != lease.CodeRolledBack {
				t.Fatalf("acquire %s: got %v, want ROLLED_BACK", key, err)
			}
		}
		for _, l := range []*holder.Lease{kept, forgotten} {
			if fence, ok := errors.AsType[*lease.FencedError](l.Check()); !ok || fence.Cause != lease.CauseRolledBack {
				t.Errorf("Check() = %v, want the cause rolled_back", l.Check())
			}
		}
		awaitLog("was rolled back")
		awaitRestored := s.run(h, "k")
		require.NoError(t, s.acquire(s.Client(nil), "unsent")) // the cluster still serves others
		s.replaceAndRestore()
		awaitRestored()
	})
}

// A client remembers a rollback while the cluster is down and after its restart. It recovers when another of
// its endpoints has a restored successor.
func TestRollbackOutlastsAnOutageAndEndsAtAnyEndpoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := startSite(t)
		successor := startSiteOn(t, old.Network())
		c, err := old.Dial([]string{old.APIs[0], successor.APIs[0]}, client.WithClusterID(old.id()))
		require.NoError(t, err)
		defer c.Close()
		h, _ := old.holder(c)
		held, err := h.Acquire(old.ctx, "k")
		require.NoError(t, err)
		snapshot := old.snapshot()
		for range 100 { // so far ahead that the reverted node's own periodic entries do not catch up
			require.NoError(t, held.Renew(old.ctx))
		}
		old.revert(snapshot)
		if err := old.get(c); lease.CodeOf(err) != lease.CodeRolledBack { // the holder does not see this call
			t.Fatalf("Get() = %v, want ROLLED_BACK", err)
		}

		// No node can report the rollback now. The client must remember it, so that the renewal fences the lease.
		old.Stop(0)
		ctx, cancel := context.WithTimeout(old.ctx, 5*time.Second)
		defer cancel()
		if err := held.Renew(ctx); held.Check() == nil {
			t.Errorf("the lease is still held after a renewal that returned %v", err)
		}

		old.Start(0)
		_, err = c.Status(old.ctx) // reconnects
		require.NoError(t, err)
		if err := old.get(c); lease.CodeOf(err) != lease.CodeRolledBack {
			t.Fatalf("Get() after the restart = %v, want ROLLED_BACK", err)
		}
		successor.restore(old.backup())
		polltest.Eventually(t, 15*time.Second, "the client to follow while the old cluster runs", func() bool {
			return old.get(c) == nil
		})
	})
}
