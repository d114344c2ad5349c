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

// "leasenode supervise" runs a replica, and releases its keys once it has exited. The replica connects to the socket in
// $LEASENODE_SUPERVISOR, and gets a token. It puts that token in the attribute "supervisor" of its leases, by which
// supervise finds them.

// A shell script plays the replica, and acquires four keys:
//
//	replicas/s/a  its membership in the service s
//	early         a tenant
//	other         a key with a wrong token, which must stay held
//	late          a tenant that a child process acquires only after the script has exited
func TestSuperviseReleasesItsLeasesAfterTheLastProcess(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	// $0 is leasenode, and $2 is this test binary, which fetches the token. "take KEY [TOKEN]" acquires a key. The
	// child in parentheses ignores SIGTERM, and waits until the script ($$) is gone.
	const script = `endpoints=$1 token=$("$2" token "$LEASENODE_SUPERVISOR")
		take() { "$0" acquire "$1" --endpoints "$endpoints" --owner o --ttl 1h --attr supervisor="${2:-$token}"; }
		take replicas/s/a && take early && take other token || exit
		(trap '' TERM; echo ready; while kill -0 $$ 2>&-; do sleep 0.01; done; take late) &
		wait`
	p := launch(t, "supervise", "--endpoints", d.endpoints(), "--timeout", "1m", "--",
		"sh", "-c", script, binaries.Leasenode(t), d.endpoints(), os.Args[0])
	polltest.Eventually(t, waitTimeout, "the command holds its keys", func() bool { return strings.Contains(p.stdout.String(), "ready") })
	p.terminate(t)
	out := p.finish(t)
	require.Contains(t, out.stdout, "late")
	assert.NotContains(t, out.stderr, "leasenode:")
	d.assertFree(t, "early")
	d.assertFree(t, "late")
	assert.Contains(t, d.client(t, "list", "--held").stdout, "other")

	// supervise tells the other replicas that this one is gone by acquiring its membership key once more.
	var member listJSON
	d.runJSON(t, &member, "list", "--prefix", "replicas/")
	assert.EqualValues(t, 2, member.Leases[0].Epoch, "the grant that ends the membership")
}

// The command only prints the address of the socket, and the test itself connects as the replica. That resembles a
// command which launches a container. When the command exits, the replica still runs, so its key must stay held.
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
