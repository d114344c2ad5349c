package crashtest_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// These tests run nodes as processes, under a load from cluster_test.go:
//
//	c.startLoad(name, n)     starts n workers that keep acquiring keys
//	l.waitFor(n)             waits until n keys have been granted in total
//	c.checkDurable(l.end())  stops the load, and checks that the cluster has every acknowledged grant

var kills = flag.Int("kills", 0, "how often TestKilledAtRandomInstants kills a node; 0 for 60, and 6 under -short")

// Nodes are repeatedly killed and restarted under load. They must converge and lose no acknowledged grant.
func TestKilledAtRandomInstants(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	l := c.startLoad("load", 8)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	killCount := *kills
	if killCount == 0 {
		killCount = testsize.Pick(60, 6)
	}
	for kill := range killCount {
		l.waitFor(20 * (kill + 1))
		target := r.IntN(3)
		pause := time.NewTimer(time.Duration(r.IntN(50_000)) * time.Microsecond)
		<-pause.C // kill at a random point in a write
		c.Kill(target)
		c.Start(target)
		c.AwaitAgreement()
	}
	c.checkDurable(l.end())
	c.AwaitAgreement()
}

// The disk watchdog must not mistake a long SIGSTOP for a hung disk.
func TestWatchdogToleratesPausedNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	stopped := c.Leader()
	l := c.startLoad("load", 4)
	l.waitFor(20)
	c.Signal(stopped, syscall.SIGSTOP)
	began := time.Now()
	c.Eventually("another node is the leader", func(ctx context.Context) bool {
		status, err := c.Dial((stopped+1)%3, (stopped+2)%3).Status(ctx)
		return err == nil && status.Leader != "" && status.Leader != fmt.Sprintf("n%d", stopped+1)
	})
	rest := time.NewTimer(time.Until(began.Add(time.Duration(testsize.Pick(65, 1)) * time.Second)))
	<-rest.C // 65 s exceeds the watchdog's limit of one minute
	c.Signal(stopped, syscall.SIGCONT)
	c.AwaitAgreement()
	c.checkDurable(l.end())
	if run := c.Run(stopped); !run.Running() {
		t.Errorf("the paused node exited:\n%s", tail(run.Output(), 1000))
	}
}

// startFaulty returns a cluster, its load and its leader. Each node is this test binary, running serveFaulty: SIGUSR1
// makes its disk hang, and SIGUSR2 makes it fail.
func startFaulty(t *testing.T) (*cluster, *load, int) {
	t.Helper()
	c := newCluster(t, 3)
	c.Command = func(i int) proccluster.Command {
		n := c.Nodes[i]
		return proccluster.Command{
			Path: os.Args[0],
			Args: []string{n.ID, n.DataDir, n.PeerAddr, n.APIAddr, c.Peers},
			Env:  append(os.Environ(), nodeEnv+"=1"),
		}
	}
	c.StartAll()
	c.AwaitServing()
	l := c.startLoad("load", 4)
	l.waitFor(20)
	return c, l, c.Leader()
}

// A leader whose disk hangs exits with ExitHung, and another node takes over.
func TestDiskHangExitsLeader(t *testing.T) {
	t.Parallel()
	c, l, leader := startFaulty(t)
	began := time.Now()
	c.Signal(leader, syscall.SIGUSR1)
	if code, log := c.AwaitExit(leader); code != node.ExitHung {
		t.Errorf("exit code = %d, want ExitHung:\n%s", code, tail(log, 1000))
	}
	t.Logf("the leader exited after %v", time.Since(began).Round(100*time.Millisecond))
	c.AwaitServing()
	t.Logf("the cluster recovered after %v", time.Since(began).Round(100*time.Millisecond))
	c.Start(leader)
	c.AwaitAgreement()
	c.checkDurable(l.end())
}

// A node exits with ExitStorage after a failed fsync, and loses no acknowledged grant.
func TestDiskWriteErrorExitsNode(t *testing.T) {
	t.Parallel()
	c, l, leader := startFaulty(t)
	c.Signal(leader, syscall.SIGUSR2)
	if code, log := c.AwaitExit(leader); code != node.ExitStorage {
		t.Errorf("exit code = %d, want ExitStorage:\n%s", code, tail(log, 1000))
	}
	c.AwaitServing()
	c.Start(leader)
	c.AwaitAgreement()
	c.checkDurable(l.end())
}

// A node with a full disk logs it, steps down, and resumes once space is freed. The others keep serving.
func TestDiskFullOnOneNode(t *testing.T) {
	t.Parallel()
	small := smallDisk(t, "200m")
	c := newCluster(t, 3)
	t.Cleanup(func() { c.Kill(0) }) // before the umount
	c.Nodes[0].DataDir = filepath.Join(small, "n1")
	c.StartAll()
	c.AwaitServing()
	l := c.startLoad("load", 4)
	l.waitFor(20)
	filler := filepath.Join(small, "filler")
	// A node reports a full disk before the space runs out. Wait for that report, and then take the last 20 MiB too.
	fill(t, filler, 20<<20)
	c.awaitLog(0, "full")
	fill(t, filler, 0)
	c.Eventually("a node with free space is the leader", func(ctx context.Context) bool {
		status, err := c.Dial(1, 2).Status(ctx)
		return err == nil && status.Leader != "" && status.Leader != "n1"
	})
	l.waitFor(testsize.Pick(200, 100))
	first := c.Run(0)
	if !first.Running() {
		t.Errorf("the node with the full disk exited:\n%s", tail(first.Output(), 2000))
	}
	c.Kill(0)
	second := c.Start(0) // start with no free space
	c.awaitLog(0, "full")
	require.NoError(t, os.Remove(filler))
	acked := l.end()
	c.AwaitAgreement()
	c.checkDurable(acked)
	if !second.Running() {
		t.Errorf("the node started on a full disk exited:\n%s", tail(second.Output(), 2000))
	}
}

// smallDisk returns a file system of that size.
func smallDisk(t *testing.T, size string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size="+size, "tmpfs", dir).CombinedOutput(); err != nil {
		t.Skipf("a small file system cannot be mounted here: %v: %s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("umount", "-l", dir).Run() })
	return dir
}

// fill writes to a file until no more than left bytes are free in its file system.
func fill(t *testing.T, path string, left uint64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer f.Close()
	for block := make([]byte, 1<<20); ; {
		var fs syscall.Statfs_t
		require.NoError(t, syscall.Statfs(filepath.Dir(path), &fs))
		if fs.Bavail*uint64(fs.Bsize) <= left {
			return
		}
		if _, err := f.Write(block); errors.Is(err, syscall.ENOSPC) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// While all disks are full, nothing is granted and no node exits. The cluster resumes once space is freed.
func TestDiskFullOnAllNodes(t *testing.T) {
	testsize.Full(t, "fills 400 MB")
	t.Parallel()
	small := smallDisk(t, "400m")
	c := newCluster(t, 3)
	for i := range c.Nodes {
		t.Cleanup(func() { c.Kill(i) })
		c.Nodes[i].DataDir = filepath.Join(small, fmt.Sprintf("n%d", i+1))
	}
	c.StartAll()
	c.AwaitServing()
	l := c.startLoad("load", 4)
	l.waitFor(50)
	filler := filepath.Join(small, "filler")
	fill(t, filler, 20<<20)
	for i := range c.Nodes {
		c.awaitLog(i, "full")
	}
	fill(t, filler, 0)
	c.Eventually("nothing is granted", func(context.Context) bool {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := c.Dial().Acquire(ctx, lease.AcquireRequest{Key: "full", Owner: "o", TTL: time.Hour})
		return errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown)
	})
	require.NoError(t, os.Remove(filler))
	c.AwaitServing()
	c.checkDurable(l.end())
	c.AwaitAgreement()
}
