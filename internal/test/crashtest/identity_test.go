package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// A member is identified by its name and its "incarnation", which is the ID of its data directory. A wiped node has
// forgotten its votes and its log, so it must not count as the member that it was. "Bootstrap" is the creation of a
// cluster from empty nodes. Node i is named n(i+1).
//
// startLoad acquires keys in the background. l.end() returns the acknowledged grants, for checkDurable to verify.

// wipe removes the data directory of the stopped node i.
func (c *cluster) wipe(i int) {
	c.T.Helper()
	require.NoError(c.T, os.RemoveAll(c.Nodes[i].DataDir))
}

// awaitLog waits until node i has logged text.
func (c *cluster) awaitLog(i int, text string) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("n%d logs %q", i+1, text), func(context.Context) bool {
		return strings.Contains(c.Run(i).Output(), text)
	})
}

// checkLeaderless checks that node i serves no linearizable read for the duration of an election.
func (c *cluster) checkLeaderless(i int) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := c.Dial(i).Get(ctx, lease.GetRequest{Key: "probe"}); !errors.Is(err, lease.ErrUnavailable) {
		c.T.Errorf("Get() on n%d = %v, want ErrUnavailable", i+1, err)
	}
}

// A wiped node and a lagging node must not form a quorum. Nothing is lost once the third node returns.
func TestWipedAndLaggingNodesFormNoQuorum(t *testing.T) {
	t.Parallel()
	const wiped, lagging, upToDate = 0, 1, 2
	c := startCluster(t, 3)
	c.Kill(lagging)
	l := c.startLoad("before", 4)
	l.waitFor(50)
	acked := l.end()

	c.Kill(wiped)
	c.Kill(upToDate)
	c.wipe(wiped)
	c.Start(wiped)
	c.Start(lagging)
	c.awaitReplaceHint(wiped)
	c.checkLeaderless(lagging)

	c.Kill(wiped)
	c.Start(upToDate)
	c.AwaitServing()
	c.checkDurable(acked)
}

// Two wiped nodes are a majority, but must not start a new, empty cluster, which would repeat epochs.
func TestWipedQuorumDoesNotBootstrap(t *testing.T) {
	t.Parallel()
	const firstWiped, secondWiped, intact = 0, 1, 2
	c := startCluster(t, 3)
	l := c.startLoad("before", 4)
	l.waitFor(20)
	l.end()

	c.Kill(firstWiped)
	c.Kill(secondWiped)
	c.wipe(firstWiped)
	c.wipe(secondWiped)
	c.Start(firstWiped)
	c.Start(secondWiped)
	c.awaitReplaceHint(firstWiped)
	c.awaitReplaceHint(secondWiped)
	c.checkLeaderless(intact)
}

// awaitReplaceHint waits until the wiped node i logs that it must be replaced.
func (c *cluster) awaitReplaceHint(i int) {
	c.T.Helper()
	c.awaitLog(i, "a member with this name has another data directory")
	c.awaitLog(i, "leasenode member replace")
}

// Before bootstrap, each node reports its missing peers. A node wiped meanwhile joins with its new
// incarnation.
func TestBootstrapAcceptsNodeWipedAfterHandshake(t *testing.T) {
	t.Parallel()
	const observer, wiped, missing = 0, 1, 2 // n1, n2 and n3
	c := newCluster(t, 3)
	c.Start(observer)
	c.Start(wiped)
	awaitMissingPeers := func(want ...string) {
		t.Helper()
		c.Eventually(fmt.Sprintf("n1 awaits %v", want), func(ctx context.Context) bool {
			status, err := c.Dial(observer).Status(ctx)
			if err != nil {
				return false
			}
			awaitsBootstrap := len(status.Members) == 3 && status.Leader == ""
			return awaitsBootstrap && slices.Equal(status.MissingPeers, want)
		})
	}
	awaitMissingPeers("n3")
	c.awaitLog(observer, "this node is not initialized")
	// If an attempt times out, the outcome is correctly reported as unknown, so retry.
	c.Eventually("an acquire fails with ErrUnavailable", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := c.Dial(observer).Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
		unknown := errors.Is(err, lease.ErrOutcomeUnknown)
		if !unknown && !errors.Is(err, lease.ErrUnavailable) {
			t.Fatalf("Acquire() before bootstrap = %v, want ErrUnavailable", err)
		}
		return !unknown
	})

	c.Kill(wiped)
	c.wipe(wiped)
	c.Start(wiped)
	c.Start(missing)
	c.Init()
	c.AwaitServing()
	c.AwaitAgreement()
	status, err := c.Dial(observer).Status(t.Context())
	require.NoError(t, err)
	require.Empty(t, status.MissingPeers, "missing peers after bootstrap")
}

// Clusters with overlapping addresses reject each other, before and after bootstrap.
func TestClustersRejectEachOther(t *testing.T) {
	t.Parallel()
	const stray = 0 // the node of each cluster that starts among the peers of the other
	others := []int{1, 2}
	first := startCluster(t, 3)
	second := newCluster(t, 3)
	for i := range second.Nodes {
		second.Nodes[i].PeerAddr = first.Nodes[i].PeerAddr
	}
	second.Peers = first.Peers

	// Before bootstrap: a node of the second cluster starts among those of the first.
	first.Kill(stray)
	second.Start(stray) // not bootstrapped yet, so it discovers the first cluster
	second.awaitReplaceHint(stray)
	second.Kill(stray)

	// After bootstrap: a node of the first cluster starts among those of the second.
	for i := range 3 {
		first.Kill(i)
	}
	second.StartAll()
	second.Init()
	second.AwaitServing()
	second.Kill(stray)
	first.Nodes[stray].APIAddr = second.Nodes[stray].APIAddr
	first.Start(stray)
	first.awaitLog(stray, "rejected by peer")
	first.awaitLog(stray, "node belongs to cluster")
	first.checkLeaderless(stray)
	_, err := second.Dial(others...).Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	require.NoError(t, err, "Acquire() on the second cluster")
}

func TestDataDirOfAnotherNodeIsRejected(t *testing.T) {
	t.Parallel()
	const dirOwner, impostor = 0, 1 // n1 and n2
	c := startCluster(t, 3)
	c.Kill(dirOwner)
	c.Kill(impostor)
	c.Nodes[impostor].DataDir = c.Nodes[dirOwner].DataDir
	c.Start(impostor)

	code, log := c.AwaitExit(impostor)
	if code == 0 {
		t.Errorf("exit code = 0, want a failure:\n%s", tail(log, 1000))
	}
	// A structured log line escapes the quotes.
	namesOwner := strings.Contains(log, `belongs to node \"n1\"`) || strings.Contains(log, `belongs to node "n1"`)
	if !namesOwner {
		t.Errorf("the log does not name n1 as the directory's owner:\n%s", tail(log, 1000))
	}
}

// copyOf returns a consistent copy of the directory of node i. It pauses a running node, which would
// otherwise rename and rewrite files during the copy.
func (c *cluster) copyOf(i int) (dir string) {
	c.T.Helper()
	if run := c.Run(i); run.Running() {
		c.Signal(i, syscall.SIGSTOP)
		defer c.Signal(i, syscall.SIGCONT)
		c.Eventually("the node is paused", func(context.Context) bool {
			pid, _ := syscall.Wait4(run.PID(), nil, syscall.WUNTRACED|syscall.WNOHANG, nil)
			return pid == run.PID()
		})
	}
	dir = c.T.TempDir()
	require.NoError(c.T, os.CopyFS(dir, os.DirFS(c.Nodes[i].DataDir)))
	return dir
}

// Peers reject a clone of a running node, and the original keeps serving.
func TestClonedNodeIsRejected(t *testing.T) {
	t.Parallel()
	const original = 2 // n3 of c
	const clone = 0    // the only node of second
	c := startCluster(t, 3)
	l := c.startLoad("before", 4)
	l.waitFor(50)
	acked := l.end()
	c.AwaitAgreement()
	// second only serves to launch the clone: with n3's name and a copy of its data, but at another address.
	second := newCluster(t, 1)
	second.Nodes[clone].DataDir = c.copyOf(original)
	second.Peers = strings.Replace(c.Peers, "n3="+c.Nodes[original].PeerAddr, "n3="+second.Nodes[clone].PeerAddr, 1)
	second.Flags = func(int) []string { return []string{"--id", "n3"} }
	second.Start(clone)
	second.checkExit(clone, node.ExitRolledBack, "another process is running")
	c.checkDurable(acked)
	c.AwaitAgreement()
}

// The initial member list only applies to bootstrap, because membership can change later.
// Two nodes restart with a list that has an unknown n4 in place of n3, and must serve all the same.
func TestInitialMembersAreIgnoredAfterBootstrap(t *testing.T) {
	t.Parallel()
	const firstListed, secondListed, unlisted = 0, 1, 2
	c := startCluster(t, 3)
	for i := range 3 {
		c.Kill(i)
	}
	list := c.Peers
	c.Peers = strings.Replace(list, "n3="+c.Nodes[unlisted].PeerAddr, "n4="+c.FreeAddr(), 1)
	c.Start(firstListed)
	c.Start(secondListed)
	c.AwaitServing()
	c.Peers = list
}

// Addresses may be names, and IPv6 in brackets.
func TestAddressesByNameAndIPv6(t *testing.T) {
	t.Parallel()
	for _, host := range []string{"localhost", "[::1]"} {
		t.Run(host, func(t *testing.T) {
			ln, err := net.Listen("tcp", host+":0")
			if err != nil {
				t.Skipf("this machine cannot listen on %s: %v", host, err)
			}
			_ = ln.Close()
			c := newCluster(t, 3)
			for i := range 3 {
				for _, addr := range []*string{&c.Nodes[i].PeerAddr, &c.Nodes[i].APIAddr} {
					_, port, _ := net.SplitHostPort(*addr)
					c.Peers = strings.Replace(c.Peers, *addr, host+":"+port, 1)
					*addr = host + ":" + port
				}
			}
			c.StartAll()
			c.AwaitServing()
			c.AwaitAgreement()
		})
	}
}
