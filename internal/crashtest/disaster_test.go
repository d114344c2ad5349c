package crashtest_test

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/testsize"
	"github.com/leasenode/leasenode/lease"
)

// TestDisasters runs the commands of docs/backup.md, each after its disaster. Replicas ask for their
// keys all the time, at the same addresses. The resource to which they write refuses nothing of a
// new cluster, and accepts nothing of the one before.
func TestDisasters(t *testing.T) {
	t.Parallel()
	const oneDisk = "One disk is lost"
	keys := testsize.Pick(5000, 16)
	c := startCluster(t, 3)
	p := readRunbook(t, c)
	r := startReplicas(c)

	r.ownAll(keys / 2)
	p.run("Backup and disaster")
	r.ownAll(keys) // half of them are in no backup

	if testing.Short() { // TestALostDiskIsReplaced has the same
		p.take(oneDisk)
	} else {
		c.Kill(2)
		c.Nodes[2].DataDir = t.TempDir()
		c.Start(2)
		c.awaitPending()
		p.run(oneDisk)
	}

	initialize := p.take("Found the new cluster")[0]
	for _, disaster := range []string{"All disks are lost", "Most disks are lost", "The wrong backup was restored", "There is no backup"} {
		t.Log(disaster)
		c.KillAll()
		p.dataDir = c.Nodes[0].DataDir // that of the others is gone
		for k := range c.Nodes {
			c.Nodes[k].DataDir = t.TempDir()
		}
		usual := c.Endpoints()
		c.startAt(p.hidden)
		p.shell(initialize)
		c.AwaitServing()
		p.run(disaster)
		c.KillAll()
		c.startAt(usual)
		c.AwaitServing()
		if disaster == "The wrong backup was restored" || disaster == "There is no backup" {
			r.restart() // the new cluster does not descend from theirs
		}
		r.ownAll(1) // after the hold-off
		r.ownAll(keys)
	}
	p.look()
	for section := range p.sections {
		t.Errorf("docs/backup.md has commands in the section %q, which this test does not run", section)
	}
}

// startAt starts all nodes with client addresses.
func (c *cluster) startAt(addrs []string) {
	c.T.Helper()
	for k, addr := range addrs {
		c.Nodes[k].APIAddr = addr
	}
	c.StartAll()
}

// replicas own keys, one after the other, and write to a resource under each lease.
type replicas struct {
	*cluster
	client atomic.Pointer[client.Client]
	keys   atomic.Int64 // how many keys they ask for

	mu   sync.Mutex
	seen map[string]uint64 // by key, the highest token that the resource has seen
}

// startReplicas starts replicas, which go on until the test ends.
func startReplicas(c *cluster) *replicas {
	workers := testsize.Pick(32, 8)
	r := &replicas{cluster: c, seen: map[string]uint64{}}
	r.restart()
	ctx, stop := context.WithCancel(context.Background())
	var done sync.WaitGroup
	for w := range workers {
		done.Go(func() {
			pace := time.NewTicker(testsize.Pick(time.Millisecond, 100*time.Millisecond)) // leave some of the machine to the nodes
			defer pace.Stop()
			for n := w; ctx.Err() == nil; n += workers {
				if n >= int(r.keys.Load()) {
					n = w
				}
				<-pace.C
				r.own(ctx, fmt.Sprintf("orders/%d", n), fmt.Sprintf("replica-%d", w))
			}
		})
	}
	c.T.Cleanup(func() { stop(); done.Wait() })
	return r
}

// restart makes the replicas forget their cluster.
func (r *replicas) restart() { r.client.Store(r.Dial()) }

// own acquires a key, writes, and releases it.
func (r *replicas) own(ctx context.Context, key, owner string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	store := r.client.Load()
	answer, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Second})
	if err == nil {
		r.write(key, answer.Record.Epoch)
		_, err = store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: owner, Epoch: answer.Record.Epoch})
	}
	switch code := lease.CodeOf(err); code {
	case "", lease.CodeHeld, lease.CodeLost, lease.CodeUnavailable, lease.CodeOutcomeUnknown, lease.CodeRestoring, lease.CodeWrongCluster:
	default:
		r.T.Errorf("%s: %v", key, err)
	}
}

// write is what the resource does with a write: it refuses a token that is not higher than all that
// it has seen. Here each grant writes once.
func (r *replicas) write(key string, token uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if token <= r.seen[key] {
		r.T.Errorf("%s is granted at epoch %d, and the resource has seen %d", key, token, r.seen[key])
	}
	r.seen[key] = max(token, r.seen[key])
}

// ownAll waits until each of n keys was granted after the call. So the resource then refuses all
// tokens from before it.
func (r *replicas) ownAll(n int) {
	r.T.Helper()
	r.mu.Lock()
	before := maps.Clone(r.seen)
	r.mu.Unlock()
	r.keys.Store(int64(n))
	r.Eventually(fmt.Sprintf("%d keys have new owners", n), func(context.Context) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		renewed := 0
		for key, token := range r.seen {
			if token > before[key] {
				renewed++
			}
		}
		return renewed >= n
	})
}
