package node_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// golden has data directories of stopped nodes, NAME.tar.gz, and what they hold, NAME.json.
// They stay as they are: a later program has to open them. For a new format, add another one
// with -golden NAME.
const golden = "testdata/golden"

var newGolden = flag.String("golden", "", "write new golden data directories, NAME-bolt and NAME-wal")

// content is what a cluster has, as clients see it.
type content struct {
	ClusterID string
	Settings  map[string]uint64
	Records   []lease.Record
	History   []lease.HistoryEntry
}

// TestGoldenDirectoriesOpen has nodes of this program go on with the data of earlier ones.
func TestGoldenDirectoriesOpen(t *testing.T) {
	t.Parallel()
	archives, err := filepath.Glob(golden + "/*.tar.gz")
	if err != nil || len(archives) == 0 {
		t.Fatal("there are no golden directories", err)
	}
	for _, archive := range testsize.Pick(archives, []string{archives[0], archives[len(archives)-1]}) { // oldest and newest
		name := strings.TrimSuffix(archive, ".tar.gz")
		t.Run(filepath.Base(name), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 1)
			unpack(t, archive, filepath.Join(c.Dir, "n1"))
			c.startAll()
			raw, err := os.ReadFile(name + ".json")
			if err != nil {
				t.Fatal(err)
			}
			var want content
			if err := json.Unmarshal(raw, &want); err != nil {
				t.Fatal(err)
			}
			if got, want := encode(t, c.content()), encode(t, want); !bytes.Equal(got, want) {
				t.Errorf("the data is not what it was: %s, want %s", got, want)
			}
			store := c.dial()
			_, err = store.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "held", Owner: "other", TTL: time.Minute})
			if _, held := errors.AsType[*lease.HeldError](err); !held {
				t.Errorf("a lease that was held: %v", err)
			}
			if a, err := store.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "released", Owner: "other", TTL: time.Minute}); err != nil || a.Record.Epoch != 3 {
				t.Errorf("a lease that was released twice: %+v, %v", a, err)
			}
		})
	}
}

// TestWriteGoldenDirectories makes them: with -golden NAME only.
func TestWriteGoldenDirectories(t *testing.T) {
	if *newGolden == "" {
		t.Skip("it writes golden directories; see -golden")
	}
	for _, kind := range storage.LogKinds() {
		c := newCluster(t, 1)
		c.change = func(cfg *node.Config, _ *node.Deps) { cfg.LogStore, cfg.SnapshotMiB, cfg.LogTailMiB = kind, 1, 1 }
		c.startAll()
		c.fill()
		name := filepath.Join(golden, *newGolden+"-"+string(kind))
		if err := os.MkdirAll(golden, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name+".json", encode(t, c.content()), 0o644); err != nil {
			t.Fatal(err)
		}
		c.Stop(0)
		pack(t, filepath.Join(c.Dir, "n1"), name+".tar.gz")
	}
}

// fill makes changes of every kind, some before a snapshot and some after it.
func (c *cluster) fill() {
	c.t.Helper()
	store, ctx := c.dial(), c.within(time.Minute)
	must := func(a lease.Result, err error) lease.Result {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
		return a
	}
	must(store.Acquire(ctx, lease.AcquireRequest{Key: "held", Owner: "o", TTL: 24 * time.Hour, Attributes: map[string]string{"address": "10.0.0.1:80"}}))
	for epoch := range uint64(2) {
		must(store.Acquire(ctx, lease.AcquireRequest{Key: "released", Owner: "o", TTL: time.Hour}))
		must(store.Release(ctx, lease.ReleaseRequest{Key: "released", Owner: "o", Epoch: epoch + 1}))
	}
	must(store.Acquire(ctx, lease.AcquireRequest{Key: "forgotten", Owner: "o", TTL: time.Hour}))
	must(store.Forget(ctx, lease.ForgetRequest{Key: "forgotten", Owner: "o", Epoch: 1}))
	must(store.Acquire(ctx, lease.AcquireRequest{Key: "evicted", Owner: "o", TTL: time.Hour}))
	must(store.Evict(ctx, lease.EvictRequest{Key: "evicted", Epoch: 1, Mode: lease.EvictNow, By: "admin"}))
	if outcomes, err := store.Retire(ctx, lease.RetireRequest{Keys: []string{"evicted"}, Mode: lease.RetireFree, By: "admin"}); err != nil || outcomes[0].Err != nil {
		c.t.Fatal(outcomes, err)
	}
	must(store.Acquire(ctx, lease.AcquireRequest{Key: "evicted", Owner: "o", TTL: 24 * time.Hour}))
	if _, err := store.ChangeSettings(ctx, map[string]uint64{"max-keys": 1000}); err != nil {
		c.t.Fatal(err)
	}
	snapshots := func() int {
		taken, _ := filepath.Glob(filepath.Join(c.Dir, "n1", "snapshots", "*", "meta.json"))
		return len(taken)
	}
	for i := 0; snapshots() == 0; i++ {
		a := must(store.Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprint("many/", i%10), Owner: "o", TTL: time.Hour, Attributes: map[string]string{"a": strings.Repeat("x", 4000)}}))
		must(store.Release(ctx, lease.ReleaseRequest{Key: a.Record.Key, Owner: "o", Epoch: a.Record.Epoch}))
	}
	must(store.Renew(ctx, lease.RenewRequest{Key: "held", Owner: "o", Epoch: 1, TTL: 23 * time.Hour}))
}

// content returns what the cluster has.
func (c *cluster) content() content {
	c.t.Helper()
	store, ctx := c.dial(), c.within(time.Minute)
	status, err := store.Status(ctx)
	if err != nil {
		c.t.Fatal(err)
	}
	settings, err := store.Settings(ctx)
	if err != nil {
		c.t.Fatal(err)
	}
	return content{ClusterID: status.ClusterID, Settings: settings, Records: allRecords(ctx, c.t, store), History: allHistory(ctx, c.t, store)}
}

func allRecords(ctx context.Context, t testing.TB, store *client.Client) []lease.Record {
	t.Helper()
	var all []lease.Record
	for token := ""; ; {
		page, err := store.List(ctx, lease.ListRequest{PageToken: token})
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range page.Results {
			all = append(all, a.Record)
		}
		if token = page.NextPageToken; token == "" {
			return all
		}
	}
}

func allHistory(ctx context.Context, t testing.TB, store *client.Client) []lease.HistoryEntry {
	t.Helper()
	var all []lease.HistoryEntry
	for token := ""; ; {
		page, err := store.History(ctx, lease.HistoryRequest{PageToken: token})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, page.Entries...)
		if token = page.NextPageToken; token == "" {
			return all
		}
	}
}

func encode(t testing.TB, c content) []byte {
	t.Helper()
	text, err := json.MarshalIndent(c, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	return append(text, '\n')
}

func pack(t testing.TB, dir, archive string) {
	t.Helper()
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	files := tar.NewWriter(compressed)
	if err := errors.Join(files.AddFS(os.DirFS(dir)), files.Close(), compressed.Close(), os.WriteFile(archive, out.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func unpack(t testing.TB, archive, dir string) {
	t.Helper()
	in, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close() }()
	decompressed, err := gzip.NewReader(in)
	if err != nil {
		t.Fatal(err)
	}
	for files := tar.NewReader(decompressed); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, filepath.FromSlash(header.Name))
		if header.FileInfo().IsDir() {
			err = os.MkdirAll(path, 0o700)
		} else {
			var content []byte
			content, err = io.ReadAll(files)
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, header.FileInfo().Mode()&fs.ModePerm))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
