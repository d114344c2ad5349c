package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
)

// shardedService runs in-process replicas that share a set of keys.
type shardedService struct {
	*cluster
	keys []string

	mu     sync.Mutex
	owners map[string]string
	free   map[string]time.Time // when each key last lost its owner
	gap    time.Duration        // the longest time without an owner
}

// start runs a replica until stop is called or the test ends.
func (d *shardedService) start(name string) (replica *shards.Shards, stop func()) {
	d.T.Helper()
	replica, err := shards.New(d.Dial(), shards.Config{
		Holder:       holder.Config{Owner: name, TTL: 10 * time.Second},
		MemberPrefix: "members/", Keys: d.keys, Work: d.work,
	})
	require.NoError(d.T, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- replica.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(d.T, <-done)
	})
	d.T.Cleanup(stop)
	return replica, stop
}

func (d *shardedService) work(ctx context.Context, l *holder.Lease) error {
	if ctx.Err() != nil {
		return nil
	}
	d.mu.Lock()
	if other, taken := d.owners[l.Key()]; taken {
		d.T.Errorf("%s has two owners: %s and %s", l.Key(), other, l.Owner())
	}
	d.owners[l.Key()] = l.Owner()
	if since, ok := d.free[l.Key()]; ok {
		d.gap = max(d.gap, time.Since(since))
	}
	d.mu.Unlock()
	<-ctx.Done()
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.owners, l.Key())
	d.free[l.Key()] = time.Now()
	return nil
}

// settle waits until the keys are balanced, and returns the owner of each.
func (d *shardedService) settle(replicas int) map[string]string {
	d.T.Helper()
	var owners map[string]string
	d.Eventually(fmt.Sprintf("%d replicas have equal shares", replicas), func(context.Context) bool {
		d.mu.Lock()
		owners = maps.Clone(d.owners)
		d.mu.Unlock()
		loads := map[string]int{}
		for _, owner := range owners {
			loads[owner]++
		}
		for _, n := range loads {
			if n != len(d.keys)/replicas {
				return false
			}
		}
		return len(owners) == len(d.keys) && len(loads) == replicas
	})
	return owners
}

// takeGap returns the longest time that a key had no owner since the last call.
func (d *shardedService) takeGap() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	gap := d.gap
	d.gap = 0
	return gap.Round(time.Millisecond)
}

func TestShardsRebalanceWhenReplicaJoinsAndLeaves(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; package shards covers this with fewer keys")
	}
	d := &shardedService{cluster: startCluster(t), owners: map[string]string{}, free: map[string]time.Time{}}
	for i := range 1000 {
		d.keys = append(d.keys, fmt.Sprintf("tenants/%03d", i))
	}
	var first *shards.Shards
	for i := range 4 {
		replica, _ := d.start(fmt.Sprintf("r%d", i+1))
		if i == 0 {
			first = replica
		}
	}
	initial := d.settle(4)
	moved := func(before, after map[string]string) (n int) {
		for key := range before {
			if before[key] != after[key] {
				n++
			}
		}
		return n
	}
	began := time.Now()
	d.takeGap()
	_, stop := d.start("r5")
	afterJoin := d.settle(5)
	t.Logf("join: %d keys moved in %v, longest ownership gap %v", moved(initial, afterJoin), time.Since(began).Round(time.Millisecond), d.takeGap())
	if n := moved(initial, afterJoin); n > 270 {
		t.Errorf("%d of 1000 keys moved, want at most 270", n)
	}
	began = time.Now()
	stop()
	afterLeave := d.settle(4)
	t.Logf("leave: %d keys moved in %v, longest ownership gap %v", moved(afterJoin, afterLeave), time.Since(began).Round(time.Millisecond), d.takeGap())
	if n := moved(initial, afterLeave); n != 0 {
		t.Errorf("%d keys did not return to their original owner", n)
	}
	d.Eventually("the first replica reports 4 members and 250 shards", func(context.Context) bool {
		status := first.Status() // a shard is listed until its release is acknowledged
		return status.IsMember && len(status.Members) == 4 && len(status.Shards) == 250
	})
}
