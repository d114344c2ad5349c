package fileguard_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/fileguard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/lease"
)

// directory is a resource with one file per key, next to the guard's directory.
type directory struct {
	dir   string
	guard *fileguard.Guard
}

func (f directory) Write(ctx context.Context, w guardtest.Write) error {
	return f.guard.Do(ctx, w.Token, func(context.Context) error {
		w.BeforeWrite()
		file := filepath.Join(f.dir, nameOf(w.Token.Key))
		if err := os.WriteFile(file+".new", []byte(w.Value), 0o600); err != nil {
			return err
		}
		return os.Rename(file+".new", file)
	})
}

func (f directory) Read(_ context.Context, key string) (string, error) {
	text, err := os.ReadFile(filepath.Join(f.dir, nameOf(key)))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return string(text), err
}

func (directory) Close() error { return nil }

// nameOf returns a name for the file of key.
func nameOf(key string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(key))) }

func TestConformance(t *testing.T) {
	dir := t.TempDir()
	subject := guardtest.Subject{
		Open: func(context.Context) (guardtest.Resource, error) {
			g, err := fileguard.Open(filepath.Join(dir, "guard"))
			return directory{dir, g}, err
		},
		Backup: func(context.Context) (func(context.Context) error, error) {
			saved := filepath.Join(t.TempDir(), "saved")
			if err := os.CopyFS(saved, os.DirFS(dir)); err != nil {
				return nil, err
			}
			return func(context.Context) error {
				return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(saved)))
			}, nil
		},
	}
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
	}
	// File locks have no queue, so repeat the checks that depend on who acquires one first.
	racy := slices.DeleteFunc(guardtest.Checks(), func(c guardtest.Check) bool { return !strings.Contains(c.Name, "blocked write") })
	if len(racy) == 0 {
		t.Fatal("no check has a blocked write")
	}
	for _, check := range slices.Repeat(racy, 4) {
		if err := check.Run(t.Context(), subject); err != nil {
			t.Errorf("%s: %v", check.Name, err)
		}
	}
}

func open(t *testing.T, dir string) *fileguard.Guard {
	t.Helper()
	g, err := fileguard.Open(dir)
	require.NoError(t, err)
	return g
}

func noop(context.Context) error { return nil }

// A write waits only for writes to the same key, and only until its context ends.
func TestWritesAreSerializedPerKey(t *testing.T) {
	dir := t.TempDir()
	one, two := open(t, dir), open(t, dir)
	err := one.Do(t.Context(), guard.Token{Key: "a", Epoch: 1}, func(ctx context.Context) error {
		for _, g := range []*fileguard.Guard{one, two} {
			if err := g.Do(ctx, guard.Token{Key: "b", Epoch: 1}, noop); err != nil {
				t.Errorf("Do on another key = %v, want nil", err)
			}
			ctx, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
			defer cancel()
			ran := false
			err := g.Do(ctx, guard.Token{Key: "a", Epoch: 1}, func(context.Context) error { ran = true; return nil })
			if !errors.Is(err, context.DeadlineExceeded) || ran {
				t.Errorf("Do on the same key = %v, ran %v, want DeadlineExceeded without running", err, ran)
			}
		}
		return nil
	})
	require.NoError(t, err)
}

// A newer owner waits for the write in progress, but not for the older owner's later writes.
func TestBusyOwnerDoesNotStarveNewerOwner(t *testing.T) {
	dir := t.TempDir()
	older, newer := open(t, dir), open(t, dir)
	result := make(chan error, 1)
	err := older.Do(t.Context(), guard.Token{Key: "a", Epoch: 1}, func(ctx context.Context) error {
		go func() { result <- newer.Do(ctx, guard.Token{Key: "a", Epoch: 2}, noop) }()
		for deadline := time.Now().Add(time.Minute); ; {
			next, cancel := context.WithTimeout(ctx, time.Millisecond)
			err := older.Do(next, guard.Token{Key: "a", Epoch: 1}, noop)
			cancel()
			if lease.CodeOf(err) == guard.CodeStale {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("older owner's next Do = %v, want a StaleError", err)
			}
		}
		select {
		case err := <-result:
			t.Errorf("the newer owner did not wait: %v", err)
			result <- err
		default:
		}
		return nil
	})
	assert.NoError(t, err)
	assert.NoError(t, <-result)
}

func TestPanicReleasesLock(t *testing.T) {
	g := open(t, t.TempDir())
	func() {
		defer func() { _ = recover() }()
		_ = g.Do(t.Context(), guard.Token{Key: "a", Epoch: 1}, func(context.Context) error { panic("in the write") })
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	assert.NoError(t, g.Do(ctx, guard.Token{Key: "a", Epoch: 2}, noop))
}

func TestCorruptTokenBlocksWrites(t *testing.T) {
	for _, text := range []string{"", "{", `{"key":"a"}`, `{"key":"b","epoch":3}`, `{"key":"a","epoch":9223372036854775808}`} {
		dir := t.TempDir()
		require.NoError(t, open(t, dir).Do(t.Context(), guard.Token{Key: "a", Epoch: 3}, noop))
		files, err := filepath.Glob(filepath.Join(dir, "*.token"))
		if err != nil || len(files) != 1 {
			t.Fatalf("token files = %q, %v, want 1", files, err)
		}
		require.NoError(t, os.WriteFile(files[0], []byte(text), 0o600))
		err = open(t, dir).Do(t.Context(), guard.Token{Key: "a", Epoch: 4}, func(context.Context) error {
			t.Errorf("token file %q: the write ran", text)
			return nil
		})
		if err == nil || !strings.Contains(err.Error(), files[0]) || lease.CodeOf(err) != "" {
			t.Errorf("Do with token file %q = %v, want an error without a code that names the file", text, err)
		}
	}
}

// A Guard trusts only tokens that it has synced itself, because the file's writer may have been
// killed before syncing.
func TestNewGuardRewritesToken(t *testing.T) {
	dir := t.TempDir()
	writeAndStat := func(g *fileguard.Guard) os.FileInfo {
		t.Helper()
		require.NoError(t, g.Do(t.Context(), guard.Token{Key: "a", Epoch: 3}, noop))
		files, err := filepath.Glob(filepath.Join(dir, "*.token"))
		if err != nil || len(files) != 1 {
			t.Fatalf("token files = %q, %v, want 1", files, err)
		}
		info, err := os.Stat(files[0])
		require.NoError(t, err)
		return info
	}
	first, second := open(t, dir), open(t, dir)
	before := writeAndStat(first)
	if !os.SameFile(before, writeAndStat(first)) {
		t.Error("a synced token was rewritten")
	}
	if os.SameFile(before, writeAndStat(second)) {
		t.Error("another Guard's token was not rewritten")
	}
}

func TestOpenCreatesMissingParents(t *testing.T) {
	_, err := fileguard.Open(filepath.Join(t.TempDir(), "missing", "guard"))
	assert.NoError(t, err)
}

// BenchmarkWrite reports the median latency of a small synced write with and without the guard. The
// two alternate, so that noise affects both alike.
func BenchmarkWrite(b *testing.B) {
	dir := b.TempDir()
	file, err := os.Create(filepath.Join(dir, "data"))
	require.NoError(b, err)
	defer file.Close()
	g, err := fileguard.Open(filepath.Join(dir, "guard"))
	require.NoError(b, err)
	write := func(context.Context) error {
		if _, err := file.WriteAt(make([]byte, 100), 0); err != nil {
			return err
		}
		return file.Sync()
	}
	measure := func(run func() error) time.Duration {
		began := time.Now()
		if err := run(); err != nil {
			b.Fatal(err)
		}
		return time.Since(began)
	}
	var plain, guarded []time.Duration
	for b.Loop() {
		plain = append(plain, measure(func() error { return write(b.Context()) }))
		guarded = append(guarded, measure(func() error {
			return g.Do(b.Context(), guard.Token{Key: "orders/7", Epoch: 12}, write)
		}))
	}
	b.ReportMetric(median(plain), "plain-µs")
	b.ReportMetric(median(guarded), "guarded-µs")
}

// median returns the median of times in microseconds.
func median(times []time.Duration) float64 {
	slices.Sort(times)
	return float64(times[len(times)/2].Nanoseconds()) / 1000
}
