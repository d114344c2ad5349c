//go:build unix

package tenantdb

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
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
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// This file has the helpers of the package's tests. A [service] has replicas, and a [replica] starts a tenant,
// which gives an [owner]. The test application keeps a table of notes, so after write("a", "b"), notes() is "ab".

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	acme  = "notes/Acme" // the key of the usual tenant
	pages = "pages-"     // begins the name of each LTX file
)

// service is a cluster and a store in a directory.
type service struct {
	t       *testing.T
	cluster *leasetest.Memory
	dir     string
	scratch string         // has the local copies and the exports
	clock   lease.Clock    // of the binding
	log     logtest.Buffer // of all replicas
	// patience limits the waits of the test, and those of its replicas for an upload.
	patience time.Duration
	// expectsLoss lets a replica end with a kept copy.
	expectsLoss bool
}

// onFakeClock runs a parallel test on the fake clock, on which the machine's speed decides no timeout.
func onFakeClock(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// newService is for the real clock, which a test needs if SQLite waits for a lock. It marks the test as parallel.
func newService(t *testing.T) *service {
	t.Parallel()
	s := newSerialService(t)
	s.patience = polltest.Limit()
	return s
}

// newSerialService is for the fake clock.
func newSerialService(t *testing.T) *service {
	clock := lease.NewSystemClock()
	return &service{
		t: t, scratch: memdir.New(t), cluster: leasetest.NewMemory(clock), dir: filepath.Join(memdir.New(t), "store"),
		clock: clock, patience: DefaultTimeout,
	}
}

func (s *service) tempDir() string {
	dir, err := os.MkdirTemp(s.scratch, "")
	require.NoError(s.t, err)
	return dir
}

func (s *service) store(at Location) *Store {
	store, err := OpenStore(s.t.Context(), at)
	require.NoError(s.t, err)
	return store
}

func (s *service) await(what string, holds func() bool) {
	s.t.Helper()
	polltest.Eventually(s.t, s.patience, what, holds)
}

// tenantObjects returns the names of all objects that belong to a tenant: files, markers, history, notes and index.
func (s *service) tenantObjects() (names []string) {
	_ = fs.WalkDir(os.DirFS(s.dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.Contains(name, "/") && !strings.HasPrefix(name, descriptionName("")) {
			names = append(names, name)
		}
		return nil
	})
	return names
}

func (s *service) awaitNoObjects() {
	s.t.Helper()
	polltest.Until(s.patience, func() bool { return len(s.tenantObjects()) == 0 })
	require.Empty(s.t, s.tenantObjects())
}

// files returns the paths of the objects in tenantsDir whose last element begins with prefix, and their size.
func (s *service) files(prefix string) (paths []string, bytes int64) {
	_ = filepath.Walk(filepath.Join(s.dir, tenantsDir), func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && strings.HasPrefix(info.Name(), prefix) {
			paths = append(paths, path)
			bytes += info.Size()
		}
		return nil
	})
	return paths, bytes
}

// export returns the notes that acme had at a time, or the current ones for the zero time.
func (s *service) export(at time.Time) (string, error) {
	notes, _, err := s.exportAs(ExportRequest{At: at})
	return notes, err
}

// exported is an export, which may have needed a second attempt.
type exported struct {
	Exported
	InexactError
}

func (s *service) exportAs(req ExportRequest) (notes string, result exported, err error) {
	return s.exportNearest(s.store(Location{s.dir, "notes"}), req)
}

// exportNearest follows the advice of an [InexactError], as a user would.
func (s *service) exportNearest(store *Store, req ExportRequest) (notes string, result exported, err error) {
	req.Key = acme
	req.Path = filepath.Join(s.tempDir(), "export.db")
	result.Exported, err = store.Export(s.t.Context(), req)
	if inexact, ok := errors.AsType[*InexactError](err); ok {
		require.NoFileExists(s.t, req.Path)
		require.ErrorContains(s.t, err, fmt.Sprint("--at ", inexact.Nearest))
		corrupt := result.Corrupt
		notes, result, err = s.exportNearest(store, ExportRequest{Version: inexact.Nearest})
		result.InexactError, result.Exact, result.Corrupt = *inexact, false, corrupt
		return notes, result, err
	}
	if err != nil {
		return "", result, err
	}
	return connect(s.t, req.Path).notes(), result, nil
}

func (s *service) bind(store *Store) error { return store.Bind(s.t.Context(), s.cluster, s.clock) }

// replica is the manager of one proxy.
type replica struct {
	*service
	*Manager
	objects *observedStore
}

// replica starts a replica of the service. Each of changes, such as withoutHistory, adjusts its configuration.
func (s *service) replica(changes ...func(*Config)) *replica {
	store := s.store(Location{s.dir, "notes"})
	require.NoError(s.t, s.bind(store))
	observed := &observedStore{Store: store.objects.Store}
	store.objects.Store = observed
	config := Config{
		Store: store, TempDir: s.tempDir(), Retention: time.Hour, HistoryBytes: 1 << 30, Timeout: s.patience,
		Metrics: NewMetrics(nil), Clock: lease.NewSystemClock(),
		Log: slog.New(slog.NewTextHandler(io.MultiWriter(s.t.Output(), &s.log), nil)),
	}
	for _, change := range changes {
		change(&config)
	}
	m, err := NewManager(config)
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		if err := m.Close(); !s.expectsLoss {
			require.NoError(s.t, err)
		}
	})
	return &replica{service: s, Manager: m, objects: observed}
}

func withoutHistory(c *Config) { c.Retention = 0 }

// acquire takes the key without telling its owner, as if that owner's clock had stopped.
func (s *service) acquire(key string) *holder.Lease {
	// Release the key in its owner's name. That fails harmlessly if there is no owner.
	current, _ := s.cluster.Get(s.t.Context(), lease.GetRequest{Key: key})
	_, _ = s.cluster.Release(s.t.Context(), lease.ReleaseRequest{
		Key:   key,
		Owner: current.Record.Owner,
		Epoch: current.Record.Epoch,
	})
	h, err := holder.New(s.cluster, holder.Config{TTL: time.Hour, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(s.t, err)
	s.t.Cleanup(h.Close)
	held, err := h.Acquire(s.t.Context(), key)
	require.NoError(s.t, err)
	return held
}

// startError is start for a database that is expected not to open.
func (r *replica) startError(key string) error {
	_, err := r.Open(r.t.Context(), r.acquire(key))
	return err
}

// owner is an open database, and an application's connection to it.
type owner struct {
	*Database
	connection
}

// start takes the key at a new epoch, and opens its database. A previous owner is not told, and keeps running.
func (r *replica) start(key string) owner {
	r.t.Helper()
	d, err := r.Open(r.t.Context(), r.acquire(key))
	require.NoError(r.t, err)
	return owner{d, connect(r.t, d.Path())}
}

// write commits each note, and waits until it is stored.
func (o owner) write(notes ...string) owner {
	o.t.Helper()
	for _, note := range notes {
		o.commit(note)
		o.flush()
	}
	return o
}

func (o owner) flush() { require.NoError(o.t, o.Barrier().Wait(o.t.Context())) }

// chainFiles returns the files that restore the last upload. The lock is needed even after a flush, because the race
// detector does not see that a later upload follows from a commit.
func (o owner) chainFiles() []catalog.File {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.chain)
}

func (o owner) lastFile() catalog.File {
	chain := o.chainFiles()
	return chain[len(chain)-1]
}

// stop closes the database and releases the key, as in a planned move.
func (o owner) stop() {
	require.NoError(o.t, o.Close(o.t.Context()))
	require.NoError(o.t, o.lease.Release(o.t.Context()))
}

type connection struct {
	t   *testing.T
	sql *sql.DB
}

func connect(t *testing.T, path string) connection {
	db, err := sql.Open("sqlite", fmt.Sprintf("%s?_pragma=busy_timeout(%d)&_pragma=synchronous(OFF)", path, polltest.Limit().Milliseconds()))
	require.NoError(t, err)
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { _ = db.Close() })
	return connection{t, db}
}

func (c connection) exec(statement string, args ...any) {
	c.t.Helper()
	_, err := c.sql.Exec(statement, args...)
	require.NoError(c.t, err)
}

func (c connection) query(statement string) (result string) {
	c.t.Helper()
	require.NoError(c.t, c.sql.QueryRow(statement).Scan(&result))
	return result
}

// commit adds a note, without waiting for its upload.
func (c connection) commit(note string) {
	c.t.Helper()
	c.exec("BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS notes (body); INSERT INTO notes VALUES (?); COMMIT", note)
}

// grow adds a table of that size, which does not compress.
func (o owner) grow(bytes int) owner {
	o.exec("CREATE TABLE large AS SELECT randomblob(?)", bytes)
	o.flush()
	return o
}

// notes concatenates the notes, without writing.
func (c connection) notes() string {
	c.t.Helper()
	require.Equal(c.t, "ok", c.query("PRAGMA integrity_check"))
	if c.query("SELECT count(*) FROM sqlite_schema WHERE name = 'notes'") == "0" {
		return ""
	}
	return c.query("SELECT group_concat(body, '') FROM notes")
}

// observedStore counts requests, and can hold uploads back.
type observedStore struct {
	objects.Store
	requests atomic.Int64
	up, down atomic.Int64 // bytes of files
	// released is a channel, because a wait for a mutex would stop a fake clock.
	released atomic.Pointer[chan struct{}]
}

// hold blocks the uploads of files, even past their context, until release is called or the test ends.
func (s *observedStore) hold(t *testing.T) (release func()) {
	released := make(chan struct{})
	s.released.Store(&released)
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	return release
}

func (s *observedStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	s.requests.Add(1)
	if strings.Contains(name, pages) {
		s.up.Add(content.Size())
		if released := s.released.Load(); released != nil {
			<-*released
		}
	}
	return s.Store.Put(ctx, name, content)
}

func (s *observedStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	s.requests.Add(1)
	return s.Store.List(ctx, dir, visit)
}

func (s *observedStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	if name != objects.Manifest { // it is read in the background
		s.requests.Add(1)
	}
	if strings.Contains(name, pages) {
		s.down.Add(part.Length)
	}
	return s.Store.Get(ctx, name, part)
}

// unmount replaces the store with an empty directory.
func (s *service) unmount() (mount func()) {
	require.NoError(s.t, os.Rename(s.dir, s.dir+".away"))
	require.NoError(s.t, os.Mkdir(s.dir, 0o700))
	return func() {
		require.NoError(s.t, os.Remove(s.dir), "something was written to the mount point")
		require.NoError(s.t, os.Rename(s.dir+".away", s.dir))
	}
}
