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

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// TestMain lets the test binary also act as a holder or application process.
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
	if len(os.Args) > 1 && os.Args[1] == "service" {
		panic(runService(os.Args[2]))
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

var binaries proctest.Binaries

// usesRealCluster keeps a test out of the short run.
func usesRealCluster(t *testing.T) {
	t.Helper()
	testsize.Full(t, "runs the harness on the real clock")
}

// clusterSlots limits the tests to two concurrent clusters.
var clusterSlots = make(chan struct{}, 2)

// commandResult is the outcome of one command.
type commandResult struct {
	code           int
	stdout, stderr string
	dir            string
}

// chaosWith runs the command in a new directory, with prebuilt binaries.
func chaosWith(t *testing.T, ctx context.Context, args ...string) commandResult {
	t.Helper()
	return chaosIn(t, ctx, filepath.Join(clusterDir(t), "run"), args...)
}

// clusterDir returns a cluster directory. It is in memory, because other tests can stall an fsync
// for seconds, which fails the liveness and slow checks.
func clusterDir(t *testing.T) string { return memdir.New(t) }

// chaosIn is chaosWith for a test that inspects the directory during the run.
func chaosIn(t *testing.T, ctx context.Context, dir string, args ...string) commandResult {
	t.Helper()
	clusterSlots <- struct{}{}
	defer func() { <-clusterSlots }()
	args = append([]string{"--out", dir, "--leasenode", binaries.Leasenode(t), "--chaosnode", binaries.Chaosnode(t)}, args...)
	r := command(ctx, args...)
	r.dir = dir
	return r
}

func command(ctx context.Context, args ...string) commandResult {
	var stdout, stderr bytes.Buffer
	code := run(ctx, environment{program: "leasenode-chaos", args: args, stdin: strings.NewReader(""), stdout: &stdout, stderr: &stderr})
	return commandResult{code: code, stdout: stdout.String(), stderr: stderr.String()}
}

// expect fails the test unless the command exited with code and printed each of words.
func (r commandResult) expect(t *testing.T, code int, words ...string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d", r.code, code)
	}
	for _, word := range words {
		if !strings.Contains(r.stdout+r.stderr, word) {
			t.Errorf("output does not contain %q", word)
		}
	}
	if t.Failed() {
		t.Logf("standard output:\n%s\nstandard error:\n%s", r.stdout, r.stderr)
		r.logTails(t)
	}
}

// logTails logs the tail of each process's log.
func (r commandResult) logTails(t *testing.T) {
	logs, err := filepath.Glob(filepath.Join(r.dir, "*", "*.log"))
	require.NoError(t, err)
	for _, path := range logs {
		text, err := os.ReadFile(path)
		assert.NoError(t, err)
		t.Logf("%s ends with:\n%s", filepath.Base(path), text[max(0, len(text)-1500):])
	}
}
