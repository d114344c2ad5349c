package crashtest_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A runbook (runbook_test.go) has the shell commands of docs/operations, and each doc… constant names a section:
//
//	b.run(section)      runs the section's only command block
//	b.take(section, n)  returns its n blocks, for b.shell to run
//
// After a restore, a cluster grants nothing during a "hold-off", so that the lost cluster's leases can expire. The
// commands of docHoldOff end it early. A "token" is the epoch of a lease.

// TestDisasters runs the documented recovery procedures, each after its disaster, with the commands
// from the Markdown files. A command block that no procedure runs fails the test.
func TestDisasters(t *testing.T) {
	t.Parallel()
	blocks := readRecoveryCommands(t)
	unclaimed := maps.Clone(blocks)
	for _, p := range []struct {
		name     string
		run      func(*cluster, *runbook)
		short    bool // whether it runs under -short
		sections []string
	}{
		{
			name:  "restores",
			run:   recoverByRestores,
			short: true,
			sections: []string{
				docSave, docAllDisks, docMostDisks, docWrong, docNoBackup, docFinish, docHoldOff, docTestBackup,
			},
		},
		{name: "rehearsal", run: rehearseRecovery, sections: []string{docRehearse}},
		{name: "lost disk", run: recoverLostDisk, sections: []string{docReplace}},
		{name: "epoch floor", run: recoverWithEpochFloor, sections: []string{docFloor}},
		{name: "rolled-back minority", run: recoverRolledBackMinority, sections: []string{docMinority}},
		{name: "rolled-back majority", run: recoverRolledBackMajority, short: true, sections: []string{docMostDisks}},
		{name: "new addresses", run: recoverAtNewAddresses, short: true, sections: []string{docMove}},
		{name: "corrupt state file", run: recoverCorruptState, sections: []string{docCorruption}},
		{name: "diverged node", run: recoverDivergedNode, sections: []string{docDiverged, docReplace}},
	} {
		maps.DeleteFunc(unclaimed, func(section string, _ []string) bool {
			return slices.Contains(p.sections, section)
		})
		t.Run(p.name, func(t *testing.T) {
			if testing.Short() && !p.short {
				t.Skip("runs without -short")
			}
			t.Parallel()
			c := startCluster(t, 3)
			b := newRunbook(c, blocks, p.sections)
			p.run(c, b)
			if len(b.unused) > 0 {
				t.Errorf("the commands of %q did not run", b.unused)
			}
		})
	}
	for section := range unclaimed {
		t.Errorf("docs/operations/%s has commands that no test runs", section)
	}
}

// recoverByRestores loses one cluster after another. Replicas keep acquiring keys at the same addresses, and
// their tokens must keep increasing.
func recoverByRestores(c *cluster, b *runbook) {
	keys := testsize.Pick(5000, 16)
	r := startReplicas(c)
	r.ownAll(keys / 2)
	b.run(docSave)
	r.ownAll(keys) // half of them are in no backup

	c.KillAll()
	// All disks are lost, so restore the backup.
	steps := b.take(docAllDisks, 2)
	b.shell(steps[0])
	b.restore(steps[1])
	if testing.Short() { // otherwise wait for the hold-off, this once
		b.run(docHoldOff)
	}
	r.ownAll(1) // the first grant shows that the hold-off is over
	r.ownAll(keys)

	// Only one node's disk survives.
	b.restoreFromNode(0)
	b.run(docHoldOff)
	r.ownAll(keys)

	for _, section := range []string{docWrong, docNoBackup} {
		c.KillAll()
		b.restore(b.take(section, 1)[0])
		if section == docWrong {
			r.restart() // the old client would reject a cluster that is not restored from the one it last used
		}
		b.run(docHoldOff)
		r.ownAll(keys)
	}
	b.testBackup()
}

// rehearseRecovery restores into a second cluster, while the first keeps granting.
func rehearseRecovery(c *cluster, b *runbook) {
	r := startReplicas(c)
	r.ownAll(4)
	rehearsal := newCluster(c.T, 3)
	script := b.take(docRehearse, 1)[0]
	for k, n := range rehearsal.Nodes {
		rehearsal.Start(k)
		script = strings.ReplaceAll(script, fmt.Sprintf("10.0.1.%d:7201", k+1), n.APIAddr)
	}
	b.shell(script)
	r.ownAll(4)
}

// restoreFromNode stops all nodes, and restores the state of one into a new cluster.
func (b *runbook) restoreFromNode(node int) {
	b.t.Helper()
	b.c.KillAll()
	b.dataDir = b.c.Nodes[node].DataDir
	steps := b.take(docMostDisks, 2)
	b.shell(steps[0])
	b.restore(steps[1])
}

// restore wipes and starts the stopped nodes, runs script, and crashes the nodes once. It returns
// during the hold-off.
func (b *runbook) restore(script string) {
	b.t.Helper()
	c := b.c
	for k := range c.Nodes {
		c.wipe(k)
		c.Start(k)
	}
	b.shell(script)
	b.shell(script) // a rerun changes nothing
	c.KillAll()
	c.StartAll()
	client := c.Dial()
	c.Eventually("the hold-off rejects an acquire", func(ctx context.Context) bool {
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "early", Owner: "early", TTL: time.Second})
		if err == nil {
			b.t.Fatal("a key was granted right after the restore")
		}
		return lease.CodeOf(err) == lease.CodeRestoring
	})
	b.pin() // later commands expect the new cluster's ID
	b.run(docFinish)
}

// replicas own keys, one after the other, and write to a resource under each lease.
type replicas struct {
	*cluster
	client atomic.Pointer[client.Client]
	keys   atomic.Int64 // number of keys to acquire

	mu   sync.Mutex
	seen map[string]uint64 // by key, the highest token that the resource has seen
}

// startReplicas starts replicas that run until the test ends.
func startReplicas(c *cluster) *replicas {
	workers := testsize.Pick(32, 8)
	r := &replicas{cluster: c, seen: map[string]uint64{}}
	r.restart()
	ctx, stop := context.WithCancel(context.Background())
	var done sync.WaitGroup
	for w := range workers {
		done.Go(func() {
			// leave CPU time for the nodes
			pace := time.NewTicker(testsize.Pick(time.Millisecond, 100*time.Millisecond))
			defer pace.Stop()
			// Worker w cycles through the keys w, w+workers, w+2*workers and so on, below r.keys.
			for n := w; ctx.Err() == nil; n += workers {
				if n >= int(r.keys.Load()) {
					n = w
				}
				<-pace.C
				r.own(ctx, fmt.Sprintf("orders/%d", n), fmt.Sprintf("replica-%d", w))
			}
		})
	}
	c.T.Cleanup(func() {
		stop()
		done.Wait()
	})
	return r
}

// restart gives the replicas a new client. Unlike the old one, it remembers no cluster ID, and accepts any cluster.
func (r *replicas) restart() { r.client.Store(r.Dial()) }

// own acquires a key, writes, and releases it.
func (r *replicas) own(ctx context.Context, key, owner string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	client := r.client.Load()
	result, err := client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Second})
	if err == nil {
		r.write(key, result.Record.Epoch)
		_, err = client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: owner, Epoch: result.Record.Epoch})
	}
	switch code := lease.CodeOf(err); code {
	case "", lease.CodeHeld, lease.CodeLost, lease.CodeUnavailable,
		lease.CodeOutcomeUnknown, lease.CodeRestoring, lease.CodeWrongCluster:
	default:
		r.T.Errorf("acquire and release of %s = %v, want nil or a retryable error", key, err)
	}
}

// write models a fenced resource. Each grant writes once, so tokens must strictly increase.
func (r *replicas) write(key string, token uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if token <= r.seen[key] {
		r.T.Errorf("%s is granted at epoch %d, and the resource has seen %d", key, token, r.seen[key])
	}
	r.seen[key] = max(token, r.seen[key])
}

// ownAll waits until each of n keys is granted again, which fences all older tokens.
func (r *replicas) ownAll(n int) {
	r.T.Helper()
	r.mu.Lock()
	before := maps.Clone(r.seen)
	r.mu.Unlock()
	r.keys.Store(int64(n))
	r.Eventually(fmt.Sprintf("%d keys have new owners", n), func(context.Context) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		regranted := 0
		for key, token := range r.seen {
			if token > before[key] {
				regranted++
			}
		}
		return regranted >= n
	})
}
