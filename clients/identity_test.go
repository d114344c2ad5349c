//go:build unix

package clients_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/proccluster/clustertest"
	"github.com/leasenode/leasenode/lease"
)

func TestPythonExampleChecksClusterIdentity(t *testing.T) {
	t.Parallel()
	command(t, "python3", []string{"--version"}) // skip early
	old, other := startSingleNode(t), startSingleNode(t)
	checkIdentity(t, old, other, func() *replica {
		nodes := []string{"http://" + old.Nodes[0].WebAddr, "http://" + other.Nodes[0].WebAddr}
		return startPython(t, "python/leader.py", "python", "w1", nodes)
	})
}

func TestPythonHolderChecksClusterIdentity(t *testing.T) {
	t.Parallel()
	modules := pythonModules(t)
	old, other := startSingleNode(t), startSingleNode(t)
	nodes := append(old.Endpoints(), other.Endpoints()...)
	watcher := startPython(t, "python/holder.py", modules, "watch", nodes)
	watcher.await("reset None")
	watcher.signal(syscall.SIGSTOP) // so that it resumes with a position of the replaced cluster
	checkIdentity(t, old, other, func() *replica { return startPython(t, "python/holder.py", modules, "w1", nodes) })
	old.KillAll()
	watcher.signal(syscall.SIGCONT)
	watcher.await("reset None")
}

func startSingleNode(t *testing.T) *clustertest.Cluster {
	t.Helper()
	cluster := clustertest.New(t, programs.Leasenode(t), 1)
	cluster.Nodes[0].WebAddr = cluster.FreeAddr()
	cluster.StartAll()
	cluster.AwaitServing()
	return cluster
}

// await skips output up to and including line.
func (r *replica) await(line string) {
	r.t.Helper()
	for end := time.Now().Add(clustertest.Patience); r.next() != line; {
		if time.Now().After(end) {
			r.t.Fatalf("it does not print %q", line)
		}
	}
}

// checkIdentity checks that an example with the addresses of two clusters pins the first, does not
// use the epoch that it repeats after a rollback, and follows a restore into the second.
func checkIdentity(t *testing.T, old, other *clustertest.Cluster, start func() *replica) {
	t.Helper()
	snapshot := t.TempDir()
	old.KillAll()
	if err := os.CopyFS(snapshot, os.DirFS(old.Nodes[0].DataDir)); err != nil {
		t.Fatal(err)
	}
	old.StartAll()
	old.AwaitServing()
	client := old.Dial()
	for i := range 100 { // enough that the index does not catch up during the test
		if _, err := client.Acquire(t.Context(), lease.AcquireRequest{Key: strconv.Itoa(i), Owner: "o", TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
	}
	worker := start()
	worker.await("w1 works at epoch 1")

	old.KillAll()
	old.Nodes[0].DataDir = snapshot
	old.StartAll()
	worker.await("w1 has stopped")
	client = old.Dial()
	old.Eventually("epoch 1 is granted again", func(ctx context.Context) bool {
		answer, err := client.Get(ctx, lease.GetRequest{Key: "jobs/leader"})
		return err == nil && answer.Record.Epoch == 1
	})

	backup := filepath.Join(t.TempDir(), "backup")
	for _, args := range [][]string{
		{"backup", "save", backup, "--endpoints", old.Nodes[0].APIAddr},
		{"backup", "restore", backup, "--no-holders-left", "--endpoints", other.Nodes[0].APIAddr}, // fails if it has granted anything
	} {
		if out, err := exec.CommandContext(t.Context(), old.Program, args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	var epoch uint64
	line := worker.next()
	if _, err := fmt.Sscanf(line, "w1 works at epoch %d", &epoch); err != nil || epoch < 1e15 {
		t.Errorf("got %q, want work at an epoch of the restored cluster", line)
	}
}
