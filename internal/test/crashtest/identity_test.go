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
	c := startCluster(t, 3)
	c.Kill(1)
	l := c.startLoad("before", 4)
	l.waitFor(50)
	acked := l.end()
	c.Kill(0)
	c.Kill(2)
	c.wipe(0)
	c.Start(0)
	c.Start(1)
	c.awaitReplaceHint(0)
	c.checkLeaderless(1)
	c.Kill(0)
	c.Start(2)
	c.AwaitServing()
	c.checkDurable(acked)
}

func TestWipedQuorumDoesNotBootstrap(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	l := c.startLoad("before", 4)
	l.waitFor(20)
	l.end()
	c.Kill(0)
	c.Kill(1)
	c.wipe(0)
	c.wipe(1)
	c.Start(0)
	c.Start(1)
	c.awaitReplaceHint(0)
	c.awaitReplaceHint(1)
	c.checkLeaderless(2)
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
	c := newCluster(t, 3)
	c.Start(0)
	c.Start(1)
	awaitMissingPeers := func(want ...string) {
		t.Helper()
		c.Eventually(fmt.Sprintf("n1 awaits %v", want), func(ctx context.Context) bool {
			status, err := c.Dial(0).Status(ctx)
			return err == nil && slices.Equal(status.MissingPeers, want) && len(status.Members) == 3 && status.Leader == ""
		})
	}
	awaitMissingPeers("n3")
	c.awaitLog(0, "the cluster is not initialized")
	// If an attempt times out, the outcome is correctly reported as unknown, so retry.
	c.Eventually("an acquire fails with ErrUnavailable", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := c.Dial(0).Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
		unknown := errors.Is(err, lease.ErrOutcomeUnknown)
		if !unknown && !errors.Is(err, lease.ErrUnavailable) {
			t.Fatalf("Acquire() before bootstrap = %v, want ErrUnavailable", err)
		}
		return !unknown
	})
	c.Kill(1)
	c.wipe(1)
	c.Start(1)
	c.Start(2)
	c.Init()
	c.AwaitServing()
	c.AwaitAgreement()
	if status, err := c.Dial(0).Status(t.Context()); err != nil || len(status.MissingPeers) != 0 {
		t.Errorf("Status() after bootstrap = %+v, %v, want no missing peers", status, err)
	}
}

// Clusters with overlapping addresses reject each other, before and after bootstrap.
func TestClustersRejectEachOther(t *testing.T) {
	t.Parallel()
	first := startCluster(t, 3)
	second := newCluster(t, 3)
	for i := range second.Nodes {
		second.Nodes[i].PeerAddr = first.Nodes[i].PeerAddr
	}
	second.Peers = first.Peers
	first.Kill(0)
	second.Start(0) // not bootstrapped yet, so it discovers the first cluster
	second.awaitReplaceHint(0)
	second.Kill(0)
	for i := range 3 {
		first.Kill(i)
	}
	second.StartAll()
	second.Init()
	second.AwaitServing()
	second.Kill(0)
	first.Nodes[0].APIAddr = second.Nodes[0].APIAddr
	first.Start(0)
	first.awaitLog(0, "rejected by peer")
	first.awaitLog(0, "node belongs to cluster")
	first.checkLeaderless(0)
	if _, err := second.Dial(1, 2).Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute}); err != nil {
		t.Errorf("Acquire() on the second cluster = %v, want nil", err)
	}
}

func TestDataDirOfAnotherNodeIsRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Kill(0)
	c.Kill(1)
	c.Nodes[1].DataDir = c.Nodes[0].DataDir
	c.Start(1)
	if code, log := c.AwaitExit(1); code == 0 || !strings.Contains(log, `belongs to node \"n1\"`) && !strings.Contains(log, `belongs to node "n1"`) {
		t.Errorf("exit code = %d, want a failure that names n1:\n%s", code, tail(log, 1000))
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
	c := startCluster(t, 3)
	l := c.startLoad("before", 4)
	l.waitFor(50)
	acked := l.end()
	c.AwaitAgreement()
	second := newCluster(t, 1)
	second.Nodes[0].DataDir = c.copyOf(2)
	second.Peers = strings.Replace(c.Peers, "n3="+c.Nodes[2].PeerAddr, "n3="+second.Nodes[0].PeerAddr, 1)
	second.Flags = func(int) []string { return []string{"--id", "n3"} }
	second.Start(0)
	second.checkExit(0, node.ExitRolledBack, "another process is running")
	c.checkDurable(acked)
	c.AwaitAgreement()
}

// The initial member list only applies to bootstrap, because membership can change later.
func TestInitialMembersAreIgnoredAfterBootstrap(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 3 {
		c.Kill(i)
	}
	list := c.Peers
	c.Peers = strings.Replace(list, "n3="+c.Nodes[2].PeerAddr, "n4="+c.FreeAddr(), 1)
	c.Start(0)
	c.Start(1)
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
