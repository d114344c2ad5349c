package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// "leasenode lock" runs its command in another process group.
func TestPauseReachesOtherProcessGroups(t *testing.T) {
	t.Parallel()
	recorder := history.NewRecorder(nil)
	ledger := workload.NewLedger(0, recorder)
	holders := &holderSet{now: reporter.Now, sink: recorder, ledger: ledger, key: func() string { return "k" }}
	// With -m, a background job gets its own group. The job reports its process ID as its epoch.
	args := []string{"bash", "-mc", `sh -c 'echo wrote $$; exec sleep 120' & while :; do sleep 1; done`}
	require.NoError(t, holders.start(holderSpec{name: "h1", args: args, log: filepath.Join(t.TempDir(), "log")}))
	require.True(t, polltest.Until(polltest.Limit(), ledger.HasReports))
	stopped := func() bool {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", ledger.Owner("k").Epoch))
		return strings.Contains(string(stat), ") T ")
	}
	assert.NoError(t, holders.StopHolder(0))
	assert.True(t, polltest.Until(polltest.Limit(), stopped), "the job was not paused")
	_, err := holders.disable("h1", nemesis.KillOwner)
	assert.NoError(t, err)
}
