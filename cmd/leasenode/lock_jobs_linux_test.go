package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// In each round, three hosts start the same short job a second apart, as cron would, and it must run only once.
//
// The lease's TTL has passed when the third host starts, so only --at-least keeps that host out. In the second round,
// the leader also fails between the first two hosts. d.advance moves the cluster clock forward.
func TestLockRunsAJobOncePerRound(t *testing.T) {
	testsize.Full(t, "each round takes 2 s")
	t.Parallel()
	d := startDev(t, 3, "--test-clock")
	for round := range 3 {
		var hosts []*lockProcess
		for host := range 3 {
			if host > 0 {
				time.Sleep(time.Second) // the skew of the hosts' clocks
			}
			if round == 1 && host == 1 {
				d.kill(t, d.leader(t))
			}
			if host == 2 {
				hosts[0].finish(t)
				hosts[1].finish(t)
				d.advance(t, "1m") // past --ttl
			}
			hosts = append(hosts, d.lock(t, "job", "sleep 0.01; echo ran",
				"--at-least", "10m", "--skip-if-held", "--quiet", "--timeout", "30s"))
		}
		var output strings.Builder
		for _, host := range hosts {
			got := host.awaitExit(t, exitOK)
			output.WriteString(got.stdout + got.stderr)
		}
		assert.Equal(t, "ran\n", output.String(), fmt.Sprint("output of round ", round))
		d.advance(t, "10m") // past --at-least
	}
}

// lockSlots has twelve contenders share three slots, which are the keys pool/0 to pool/2. Each contender's script exits
// with 8 if its key and slot do not match, and with 9 if the directory of its slot exists, which means that the slot is
// in use. It keeps the slot until the test creates the file "go".
func lockSlots(t *testing.T, d *devCluster) {
	testsize.Full(t, "starts dozens of processes")
	dir := t.TempDir()
	script := "cd " + quote.ShellWord(dir) + `
case $LEASENODE_KEY:$LEASENODE_SLOT in pool/0:0|pool/1:1|pool/2:2) ;; *) exit 8; esac
mkdir slot$LEASENODE_SLOT || exit 9
echo $LEASENODE_KEY
until [ -e go ]; do sleep 0.1; done
sleep 0.05; rmdir slot$LEASENODE_SLOT`
	var all []*lockProcess
	for range 12 {
		all = append(all, d.lock(t, "pool", script, "--slots", "3", "--ttl", "20s", "--timeout", "30s"))
	}
	for _, l := range all {
		l.awaitOutput(t, "pool/") // acquired, or waiting
	}
	polltest.Eventually(t, waitTimeout, "three slots are in use", func() bool {
		used, err := os.ReadDir(dir)
		return err == nil && len(used) == 3
	})
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go"), nil, 0o600))
	for _, l := range all {
		l.awaitExit(t, exitOK)
	}
}
