package integration_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// golden has one directory per release. It holds a stopped node's data directory
// (node.tar.gz), that directory as a crash would have left it (node-crashed.tar.gz, if the release has a journal), its
// backup (node.backup) and their expected content (node.json). Newer binaries must read them all, so never change
// them. Add a release with:
//
//	go test ./internal/test/integration -run TestWriteGoldenDirectories -golden vX.Y.Z
const golden = "testdata/golden"

var newGolden = flag.String("golden", "", "write the golden data of a new release, such as v0.2.0")

// content is a cluster's state as clients see it.
type content struct {
	ClusterID string
	Settings  map[string]uint64
	Records   []lease.Record
	History   []lease.HistoryEntry
}

// goldenContent is the format of node.json.
type goldenContent struct {
	Backup backup.Summary
	content
}

// forEachGolden runs test for each release. path has no extension.
func forEachGolden(t *testing.T, test func(t *testing.T, path string, want goldenContent)) {
	files, err := filepath.Glob(golden + "/*/*.json")
	if err != nil || len(files) == 0 {
		t.Fatalf("golden data is missing: found %v, %v", files, err)
	}
	for _, file := range files {
		path := strings.TrimSuffix(file, ".json")
		t.Run(path[len(golden)+1:], func(t *testing.T) {
			t.Parallel()
			var want goldenContent
			raw, err := os.ReadFile(file)
			require.NoError(t, errors.Join(err, json.Unmarshal(raw, &want)))
			test(t, path, want)
		})
	}
}

// A node starts from each release's data directory, and must have the recorded content. mutateAll wrote that data, and
// left only the keys whose name ends in "released" free.
func TestGoldenDirectoriesOpen(t *testing.T) {
	t.Parallel()
	forEachGolden(t, func(t *testing.T, path string, want goldenContent) {
		archives, _ := filepath.Glob(path + "*.tar.gz")
		require.NotEmpty(t, archives)
		for _, archive := range archives {
			t.Run(filepath.Base(archive), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { testDirectoryOpens(t, archive, want) })
			})
		}
	})
}

func testDirectoryOpens(t *testing.T, archive string, want goldenContent) {
	c := newCluster(t, 1)
	unpack(t, archive, filepath.Join(c.Dir, "n1"))
	c.startAll()
	equalJSON(t, c.content(), want.content)
	store := c.dial()
	for _, r := range want.Records {
		got, err := store.Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   r.Key,
			Owner: "other",
			TTL:   time.Minute,
		})
		if strings.HasSuffix(r.Key, "released") {
			if err != nil || got.Record.Epoch != r.Epoch+1 {
				t.Errorf("acquire %s: got epoch %d, %v; want %d", r.Key, got.Record.Epoch, err, r.Epoch+1)
			}
		} else if lease.CodeOf(err) != lease.CodeHeld {
			t.Errorf("acquire %s: got %v, want it to be held", r.Key, err)
		}
	}
}

func TestGoldenBackupsRestore(t *testing.T) {
	t.Parallel()
	forEachGolden(t, func(t *testing.T, path string, want goldenContent) {
		synctest.Test(t, func(t *testing.T) { testBackupRestores(t, path, want) })
	})
}

func testBackupRestores(t *testing.T, path string, want goldenContent) {
	summary, err := backup.Read(path + ".backup")
	require.NoError(t, err)
	equalJSON(t, summary, want.Backup)
	equalJSON(t, backupRecords(t, path+".backup"), want.Records)

	now := summary.Created.Add(time.Hour)
	restore, err := backup.Prepare(path+".backup", backup.Options{Now: now, HoldOff: new(time.Duration(0))})
	require.NoError(t, err)
	c := startCluster(t, 1)
	store := c.dial()
	if _, err := restore.Run(c.within(time.Minute), store, func(lease.RestoreProgress) {}); err != nil {
		t.Fatal(err)
	}
	got := c.content()
	base := uint64(now.UnixMicro()) // the base epoch is the time of the restore
	equalJSON(t, got.Settings, want.Settings)
	if len(got.Records) != len(want.Records) {
		t.Fatalf("restored %d records, want %d", len(got.Records), len(want.Records))
	}
	for i, r := range want.Records {
		// A restore expires every lease and raises its epoch to the base epoch.
		r.Epoch = base
		r.LeaseUntil = got.Records[i].LeaseUntil
		r.Evicted = false
		r.Session = 0
		equalJSON(t, got.Records[i], r)
		next, err := store.Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   r.Key,
			Owner: "other",
			TTL:   time.Minute,
		})
		if err != nil || next.Record.Epoch != base+1 {
			t.Errorf("acquire %s: got epoch %d, %v; want %d", r.Key, next.Record.Epoch, err, base+1)
		}
	}
}

// backupRecords returns the records of a backup, with times in milliseconds as in the API.
func backupRecords(t testing.TB, path string) (records []lease.Record) {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	if _, err := fsm.ReadBackup(bytes.NewReader(data), func(r lease.Record) error {
		r.LeaseUntil = protocol.InstantFromMillis(r.LeaseUntil.Millis())
		records = append(records, r)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return records
}

func TestWriteGoldenDirectories(t *testing.T) {
	testsize.Full(t, "runs a cluster on the real clock")
	if *newGolden == "" {
		t.Skip("writes golden data; see -golden")
	}
	dir := filepath.Join(golden, *newGolden)
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatalf("golden data is never overwritten: %v", err)
	}
	c := newRealCluster(t, 1)
	c.configure = func(cfg *node.Config, _ *node.Deps) {
		cfg.SnapshotMiB = 1
		cfg.LogTailMiB = 1
	}
	c.startAll()
	// Put every kind of mutation both into a snapshot and into the log after it, to cover both formats.
	c.mutateAll("snapshot/", 1000)
	c.fillUntilSnapshot()
	c.mutateAll("log/", 2000)
	path := filepath.Join(dir, "node")
	summary, err := backup.Save(path+".backup", func(w io.Writer) error {
		return c.dial().Backup(c.within(time.Minute), w)
	})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path+".json", encode(t, goldenContent{summary, c.content()}), 0o644))
	pack(t, filepath.Join(c.Dir, "n1"), path+"-crashed.tar.gz")
	c.Stop(0)
	pack(t, filepath.Join(c.Dir, "n1"), path+".tar.gz")
}

// mutateAll applies every kind of mutation to keys with prefix, and sets max-keys. Afterwards, all
// keys are held except those whose name ends in "released".
func (c *cluster) mutateAll(prefix string, maxKeys uint64) {
	c.t.Helper()
	store := c.dial()
	ctx := c.within(time.Minute)
	applied := func(a lease.Result, err error) lease.Result {
		c.t.Helper()
		require.NoError(c.t, err)
		return a
	}

	// All new keys start at the same epoch, until one is retired.
	first := applied(store.Acquire(ctx, lease.AcquireRequest{
		Key:        prefix + "held",
		Owner:      "o",
		TTL:        24 * time.Hour,
		Attributes: map[string]string{"address": "10.0.0.1:80"},
	})).Record.Epoch
	for epoch := range uint64(2) {
		applied(store.Acquire(ctx, lease.AcquireRequest{Key: prefix + "released", Owner: "o", TTL: time.Hour}))
		applied(store.Release(ctx, lease.ReleaseRequest{Key: prefix + "released", Owner: "o", Epoch: first + epoch}))
	}
	applied(store.Acquire(ctx, lease.AcquireRequest{Key: prefix + "forgotten", Owner: "o", TTL: time.Hour}))
	applied(store.Forget(ctx, lease.ForgetRequest{Key: prefix + "forgotten", Owner: "o", Epoch: first}))

	// One key is evicted immediately, retired, acquired again, and evicted gracefully.
	applied(store.Acquire(ctx, lease.AcquireRequest{Key: prefix + "evicted", Owner: "o", TTL: time.Hour}))
	applied(store.Evict(ctx, lease.EvictRequest{
		Key:   prefix + "evicted",
		Epoch: first,
		Mode:  lease.EvictNow,
		By:    "admin",
	}))
	outcomes, err := store.Retire(ctx, lease.RetireRequest{
		Keys: []string{prefix + "evicted"},
		Mode: lease.RetireFree,
		By:   "admin",
	})
	if err != nil || outcomes[0].Err != nil {
		c.t.Fatal(outcomes, err)
	}
	evicted := applied(store.Acquire(ctx, lease.AcquireRequest{
		Key:   prefix + "evicted",
		Owner: "o",
		TTL:   24 * time.Hour,
	}))
	_, err = store.ChangeSettings(ctx, map[string]uint64{"max-keys": maxKeys})
	require.NoError(c.t, err)
	applied(store.Evict(ctx, lease.EvictRequest{
		Key:   prefix + "evicted",
		Epoch: evicted.Record.Epoch,
		Mode:  lease.EvictAtEnd,
		By:    "admin",
	}))
	applied(store.Renew(ctx, lease.RenewRequest{Key: prefix + "held", Owner: "o", Epoch: first, TTL: 23 * time.Hour}))

	// Two keys are attached to a session, whose renewal releases the second.
	opened, err := store.OpenSession(ctx, lease.OpenSessionRequest{Owner: "o", TTL: 24 * time.Hour})
	require.NoError(c.t, err)
	renewal := lease.RenewSessionRequest{Session: opened.Session.ID, Owner: "o"}
	for _, key := range []string{prefix + "attached", prefix + "attached-released"} {
		epoch := applied(store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Hour})).Record.Epoch
		applied(store.Renew(ctx, lease.RenewRequest{
			Key:     key,
			Owner:   "o",
			Epoch:   epoch,
			TTL:     time.Hour,
			Session: renewal.Session,
		}))
		// Each round overwrites this, so only the second key is released.
		renewal.Releases = []lease.ReleaseRequest{{Key: key, Owner: "o", Epoch: epoch}}
	}
	_, err = store.RenewSession(ctx, renewal)
	require.NoError(c.t, err)
}

// fillUntilSnapshot grows the log until the node has taken a snapshot.
func (c *cluster) fillUntilSnapshot() {
	c.t.Helper()
	store := c.dial()
	ctx := c.within(time.Minute)
	c.eventually("n1 takes a snapshot", func(context.Context) bool {
		if taken, _ := filepath.Glob(filepath.Join(c.Dir, "n1", "snapshots", "*[0-9]", "meta.json")); len(taken) > 0 {
			return true
		}
		r, err := store.Acquire(ctx, lease.AcquireRequest{
			Key:        "filler/released",
			Owner:      "o",
			TTL:        time.Hour,
			Attributes: map[string]string{"a": strings.Repeat("x", 4000)},
		})
		if err == nil {
			_, err = store.Release(ctx, lease.ReleaseRequest{Key: r.Record.Key, Owner: "o", Epoch: r.Record.Epoch})
		}
		require.NoError(c.t, err)
		return false
	})
}

// content returns the cluster's current state.
func (c *cluster) content() content {
	c.t.Helper()
	store := c.dial()
	ctx := c.within(time.Minute)
	status, err := store.Status(ctx)
	require.NoError(c.t, err)
	settings, err := store.Settings(ctx)
	require.NoError(c.t, err)
	return content{
		ClusterID: status.ClusterID,
		Settings:  settings,
		Records:   allRecords(ctx, c.t, store),
		History:   allHistory(ctx, c.t, store),
	}
}

func allRecords(ctx context.Context, t testing.TB, store *client.Client) []lease.Record {
	t.Helper()
	var all []lease.Record
	for token := ""; ; {
		page, err := store.List(ctx, lease.ListRequest{PageToken: token})
		require.NoError(t, err)
		for _, a := range page.Results {
			all = append(all, a.Record)
		}
		token = page.NextPageToken
		if token == "" {
			return all
		}
	}
}

func allHistory(ctx context.Context, t testing.TB, store *client.Client) []lease.HistoryEntry {
	t.Helper()
	var all []lease.HistoryEntry
	for token := ""; ; {
		page, err := store.History(ctx, lease.HistoryRequest{PageToken: token})
		require.NoError(t, err)
		all = append(all, page.Entries...)
		token = page.NextPageToken
		if token == "" {
			return all
		}
	}
}

func equalJSON[T any](t testing.TB, got, want T) {
	t.Helper()
	if got, want := encode(t, got), encode(t, want); !bytes.Equal(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
}

func encode(t testing.TB, v any) []byte {
	t.Helper()
	text, err := json.MarshalIndent(v, "", " ")
	require.NoError(t, err)
	return append(text, '\n')
}

func pack(t testing.TB, dir, archive string) {
	t.Helper()
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	files := tar.NewWriter(compressed)
	require.NoError(t, files.AddFS(os.DirFS(dir)))
	require.NoError(t, files.Close())
	require.NoError(t, compressed.Close())
	require.NoError(t, os.WriteFile(archive, out.Bytes(), 0o644))
}

func unpack(t testing.TB, archive, dir string) {
	t.Helper()
	in, err := os.Open(archive)
	require.NoError(t, err)
	defer func() { _ = in.Close() }()
	decompressed, err := gzip.NewReader(in)
	require.NoError(t, err)
	for files := tar.NewReader(decompressed); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(t, err)
		path := filepath.Join(dir, filepath.FromSlash(header.Name))
		if header.FileInfo().IsDir() {
			require.NoError(t, os.MkdirAll(path, 0o700))
			continue
		}
		data, err := io.ReadAll(files)
		require.NoError(t, err)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, data, header.FileInfo().Mode()&fs.ModePerm))
	}
}
