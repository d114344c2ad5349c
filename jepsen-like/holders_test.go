//go:build unix

package main

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

func TestStopKillsEveryHolderThatIgnoresSIGTERM(t *testing.T) {
	t.Parallel()
	// The script ignores SIGTERM, and then reports a lease on a key with its own name, to show that it is
	// ready.
	const script = `trap '' TERM; echo "held 1 1 2 $0"; sleep 120`
	recorder := history.NewRecorder(nil)
	ledger := workload.NewLedger(0, recorder)
	holders := &holderSet{now: reporter.Now, sink: recorder, ledger: ledger}
	for _, name := range []string{"h1", "h2"} {
		spec := holderSpec{name: name, args: []string{"sh", "-c", script, name}, log: filepath.Join(t.TempDir(), "log")}
		require.NoError(t, holders.start(spec))
	}
	if !polltest.Until(polltest.Limit(), func() bool { return ledger.Owner("h1").Epoch > 0 && ledger.Owner("h2").Epoch > 0 }) {
		t.Error("the holders did not start")
	}
	assert.NoError(t, holders.stop())
	for _, h := range holders.running {
		if h.cmd.ProcessState.Exited() {
			t.Errorf("%s was not killed: %v", h.name, h.cmd.ProcessState)
		}
	}
}

func TestWorkloadEndsWithHarness(t *testing.T) {
	usesRealCluster(t)
	for _, c := range []struct {
		name     string
		trap     string
		end      func(harness *os.Process, output *os.File)
		wantExit string
	}{
		{
			name: "second interrupt",
			trap: "trap '' TERM", // so that the first one does not suffice
			end: func(harness *os.Process, _ *os.File) {
				polltest.Until(polltest.Limit(), func() bool { return harness.Signal(os.Interrupt) != nil })
			},
			wantExit: "signal: interrupt",
		},
		{
			name:     "kill",
			trap:     "trap '' TERM",
			end:      func(harness *os.Process, _ *os.File) { _ = harness.Kill() },
			wantExit: "signal: killed",
		},
		{
			name: "closed output",
			trap: ":",
			end: func(harness *os.Process, output *os.File) {
				_ = output.Close()
				_ = harness.Signal(os.Interrupt)
			},
			wantExit: "exit status 3",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			// The workload and its child inherit a pipe, which ends when both have exited.
			alive, inherited, err := os.Pipe()
			require.NoError(t, err)
			defer alive.Close()
			output, stdout, err := os.Pipe()
			require.NoError(t, err)
			defer output.Close()
			harness := exec.CommandContext(t.Context(), binaries.Chaosnode(t), "--leasenode", binaries.Leasenode(t),
				"--out", clusterDir(t), "--nodes", "1", "--holders", "2", "--recovery", "10m",
				"--workload-command", c.trap+"; sleep 120 & printf x >&9; wait")
			harness.Stdout, harness.Stderr = stdout, stdout
			harness.ExtraFiles = append(make([]*os.File, 9-3), inherited)
			require.NoError(t, errors.Join(harness.Start(), inherited.Close(), stdout.Close()))
			var exit error
			var waiting sync.WaitGroup
			waiting.Go(func() { exit = harness.Wait() })
			t.Cleanup(waiting.Wait)

			require.NoError(t, alive.SetReadDeadline(time.Now().Add(polltest.Limit())))
			_, err = io.ReadFull(alive, make([]byte, 2))
			require.NoError(t, err, "the workload did not start")
			c.end(harness.Process, output)
			_, err = io.ReadAll(alive)
			require.NoError(t, err, "a process has outlived the harness")
			waiting.Wait()
			require.EqualError(t, exit, c.wantExit)
		})
	}
}
