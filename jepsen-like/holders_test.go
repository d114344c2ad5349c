//go:build unix

package main

import (
	"path/filepath"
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
	if !polltest.Until(time.Minute, func() bool { return ledger.Owner("h1").Epoch > 0 && ledger.Owner("h2").Epoch > 0 }) {
		t.Error("the holders did not start")
	}
	assert.NoError(t, holders.stop())
	for _, h := range holders.running {
		if h.cmd.ProcessState.Exited() {
			t.Errorf("%s was not killed: %v", h.name, h.cmd.ProcessState)
		}
	}
}
