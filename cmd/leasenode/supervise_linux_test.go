package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/lifeline"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestSuperviseReleasesItsLeasesAfterTheLastProcess(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	// The script plays a replica. take acquires a key with the supervisor's token, except that "other" gets a
	// wrong token, and must stay held. SIGTERM ends the script, but its child continues, and only then acquires
	// "late".
	const script = `endpoints=$1 token=$("$2" token "$LEASENODE_SUPERVISOR")
		take() { "$0" acquire "$1" --endpoints "$endpoints" --owner o --ttl 1h --attr supervisor="${2:-$token}"; }
		take replicas/s/a && take early && take other token || exit
		(trap '' TERM; echo ready; while kill -0 $$ 2>&-; do sleep 0.01; done; take late) &
		wait`
	p := launch(t, "supervise", "--endpoints", d.endpoints(), "--timeout", "1m", "--", "sh", "-c", script, binaries.Leasenode(t), d.endpoints(), os.Args[0])
	polltest.Eventually(t, waitTimeout, "the command holds its keys", func() bool { return strings.Contains(p.stdout.String(), "ready") })
	p.terminate(t)
	out := p.finish(t)
	require.Contains(t, out.stdout, "late")
	assert.NotContains(t, out.stderr, "leasenode:")
	d.assertFree(t, "early")
	d.assertFree(t, "late")
	assert.Contains(t, d.client(t, "list", "--held").stdout, "other")
	var member listJSON
	d.runJSON(t, &member, "list", "--prefix", "replicas/")
	assert.EqualValues(t, 2, member.Leases[0].Epoch, "the grant that ends the membership")
}

// The test is the replica, and gets the variable as a container gets it from its launcher.
func TestSuperviseKeepsTheKeysOfAReplicaThatOutlivesItsCommand(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	p := launch(t, "supervise", "--endpoints", d.endpoints(), "--", "sh", "-c", "echo $LEASENODE_SUPERVISOR; exec sleep 1000")
	polltest.Eventually(t, waitTimeout, "the command runs", func() bool { return p.stdout.String() != "" })
	token, err := lifeline.Connect(strings.TrimSpace(p.stdout.String()))
	require.NoError(t, err)
	d.client(t, "acquire", "in-use", "--owner", "o", "--ttl", "1h", "--attr", "supervisor="+token)
	p.terminate(t)
	assert.Contains(t, p.finish(t).stderr, "has outlived the command")
	assert.Contains(t, d.client(t, "list", "--held").stdout, "in-use")
}

func TestSuperviseWarnsAndRunsWithoutCluster(t *testing.T) {
	t.Parallel()
	p := launch(t, "supervise", "--endpoints", porttest.Addrs(t, 1)[0], "--", "sh", "-c", "trap 'exit 7' TERM; echo ready; while :; do sleep 0.01; done")
	polltest.Eventually(t, waitTimeout, "the command runs, with a warning", func() bool {
		return p.stdout.String() != "" && strings.Contains(p.stderr.String(), "may not be released")
	})
	p.terminate(t)
	out := p.finish(t)
	assert.Equal(t, 7, out.code)
	assert.Contains(t, out.stderr, "expire instead")
}
