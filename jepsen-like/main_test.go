package main

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// TestMain has the test binary be the holder process, too, as the command is.
func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	if len(os.Args) > 1 && os.Args[1] == "hold" {
		main()
	}
	if len(os.Args) > 1 && os.Args[1] == "application" {
		if err := runApplication(os.Args[2], os.Args[3]); err != nil {
			panic(err)
		}
		return
	}
	proctest.DefaultSignals()
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	_ = binaries.Remove()
	os.Exit(code)
}

// binaries are those that the tests run.
var binaries proctest.Binaries

// notShort skips a test under -short: another one shows the same of less.
func notShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes long")
	}
}

// turn limits the tests to two concurrent clusters.
var turn = make(chan struct{}, 2)

// ran is a command line that was run.
type ran struct {
	code           int
	stdout, stderr string
	dir            string
}

// chaosWith runs the command in a new directory, with prebuilt binaries.
func chaosWith(t *testing.T, ctx context.Context, args ...string) ran {
	t.Helper()
	return chaosIn(t, ctx, filepath.Join(clusterDir(t), "run"), args...)
}

// clusterDir returns a cluster directory. It is in memory, because other tests can stall an fsync
// for seconds, which fails the liveness and slow checks.
func clusterDir(t *testing.T) string { return memdir.New(t) }

// chaosIn is chaosWith for a test that inspects the directory during the run.
func chaosIn(t *testing.T, ctx context.Context, dir string, args ...string) ran {
	t.Helper()
	turn <- struct{}{}
	defer func() { <-turn }()
	args = append(args, "--out", dir)
	if !strings.Contains(strings.Join(args, " "), "--endpoints") {
		args = append(args, "--leasenode", binaries.Leasenode(t), "--chaosnode", binaries.Chaosnode(t))
	}
	r := command(ctx, args...)
	r.dir = dir
	return r
}

func command(ctx context.Context, args ...string) ran {
	var stdout, stderr bytes.Buffer
	code := run(ctx, environment{program: "leasenode-chaos", args: args, stdin: strings.NewReader(""), stdout: &stdout, stderr: &stderr})
	return ran{code: code, stdout: stdout.String(), stderr: stderr.String()}
}

// expect fails the test unless the command ended with code and printed each of words.
func (r ran) expect(t *testing.T, code int, words ...string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d", r.code, code)
	}
	for _, word := range words {
		if !strings.Contains(r.stdout+r.stderr, word) {
			t.Errorf("it does not say %q", word)
		}
	}
	if t.Failed() {
		t.Logf("standard output:\n%s\nstandard error:\n%s", r.stdout, r.stderr)
		r.logEnds(t)
	}
}

// logEnds logs the tail of each process's log.
func (r ran) logEnds(t *testing.T) {
	logs, err := filepath.Glob(filepath.Join(r.dir, "*", "*.log"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range logs {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Error(err)
		}
		t.Logf("%s ends with:\n%s", filepath.Base(path), text[max(0, len(text)-1500):])
	}
}
