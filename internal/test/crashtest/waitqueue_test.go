package crashtest_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// queueLoad runs owners that repeatedly wait for one key and release it immediately, and a watcher of that
// key.
type queueLoad struct {
	t      *testing.T
	owners []string
	stop   context.CancelFunc
	done   sync.WaitGroup

	mu      sync.Mutex
	grants  map[string]int    // acknowledged grants by owner
	acked   map[uint64]string // owner by acknowledged epoch
	granted []string          // owners in epoch order, as seen by the watcher
}

const queueKey = "queue"

// startQueueLoad starts a watch and then n waiters, in that order so that the watch sees every
// grant.
func (c *cluster) startQueueLoad(n int) *queueLoad {
	c.T.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	l := &queueLoad{t: c.T, stop: cancel, grants: map[string]int{}, acked: map[uint64]string{}}
	client := c.Dial()
	c.T.Cleanup(l.end)
	watching := make(chan struct{})
	l.done.Go(func() { l.watch(ctx, client, watching) })
	select {
	case <-watching:
	case <-time.After(90 * time.Second):
		c.T.Fatal("timed out waiting for the watch to sync")
	}
	for i := range n {
		owner := fmt.Sprintf("w%d", i)
		l.owners = append(l.owners, owner)
		l.done.Go(func() { l.wait(ctx, client, owner) })
	}
	return l
}

// end stops the owners and the watcher.
func (l *queueLoad) end() {
	l.stop()
	l.done.Wait()
}

// wait acquires and releases the key until ctx is done.
func (l *queueLoad) wait(ctx context.Context, client *client.Client, owner string) {
	for ctx.Err() == nil {
		result, err := client.Acquire(ctx, lease.AcquireRequest{
			Key:   queueKey,
			Owner: owner,
			TTL:   4 * time.Second,
			Wait:  lease.MaxWait,
		})
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			l.t.Errorf("waiting Acquire() by %s = %v, want nil", owner, err)
			return
		}
		l.recordGrant(result.Record)
		_, err = client.Release(ctx, lease.ReleaseRequest{Key: queueKey, Owner: owner, Epoch: result.Record.Epoch})
		// A retried release returns CodeLost if its first attempt succeeded and the key was granted again.
		if code := lease.CodeOf(err); err != nil && ctx.Err() == nil && code != lease.CodeLost {
			l.t.Logf("%s: release of epoch %d: %v", owner, result.Record.Epoch, err)
		}
	}
}

func (l *queueLoad) recordGrant(r lease.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if first, twice := l.acked[r.Epoch]; twice {
		l.t.Errorf("epoch %d was granted to %s and to %s", r.Epoch, first, r.Owner)
	}
	l.acked[r.Epoch] = r.Owner
	l.grants[r.Owner]++
}

// watch records each grant and checks that epochs are consecutive. It closes watching once synced.
func (l *queueLoad) watch(ctx context.Context, client *client.Client, watching chan<- struct{}) {
	for update, err := range client.Watch(ctx, lease.WatchRequest{Key: queueKey, Sync: true}) {
		if err != nil {
			if ctx.Err() == nil {
				l.t.Errorf("watch: %v", err)
			}
			return
		}
		if update.Synced && watching != nil {
			close(watching)
			watching = nil
		} else if update.Synced {
			l.t.Error("the watch lost its position and synced again")
		}
		l.mu.Lock()
		for _, e := range update.Events {
			if e.Kind != lease.Acquired {
				continue
			}
			if want := uint64(len(l.granted)) + 1; e.Record.Epoch != want {
				l.t.Errorf("epoch %d was granted after %d, want consecutive epochs", e.Record.Epoch, want-1)
			}
			l.granted = append(l.granted, e.Record.Owner)
		}
		l.mu.Unlock()
	}
}

// count returns the number of acknowledged grants.
func (l *queueLoad) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// starved returns the owners that have had no grant since grantCounts returned grants, or none at all if that is nil.
func (l *queueLoad) starved(grants map[string]int) (owners []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, owner := range l.owners {
		if l.grants[owner] <= grants[owner] {
			owners = append(owners, owner)
		}
	}
	return owners
}

// grantCounts returns the number of grants by owner.
func (l *queueLoad) grantCounts() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	grants := map[string]int{}
	maps.Copy(grants, l.grants)
	return grants
}

// longestGaps returns the most grants that went to others while one owner waited: before its first grant, and after it.
// With the grants a b c a, for example, c has a first gap of 2, and a has a later gap of 2.
func (l *queueLoad) longestGaps() (first, later gap) {
	for _, owner := range l.owners {
		hadGrant := false
		previous := -1 // the index of the owner's previous grant
		// The appended grant ends the owner's last gap, so that starvation at the end counts too.
		for i, granted := range append(slices.Clone(l.granted), owner) {
			if granted != owner {
				continue
			}
			longest := &first
			if hadGrant {
				longest = &later
			}
			if n := i - previous - 1; n > longest.grants {
				*longest = gap{grants: n, before: i, owner: owner}
			}
			hadGrant = true
			previous = i
		}
	}
	return first, later
}

// gap is a run of grants to others while owner waited. before is the index in queueLoad.granted at which it ends.
type gap struct {
	grants, before int
	owner          string
}

// No waiter starves while leaders are killed: each new leader orders its queue by the time already waited.
func TestWaitQueueIsFairAcrossFailovers(t *testing.T) {
	t.Parallel()
	const waiters, round = 50, 4 // after each round of 4 kills, every owner must have had another grant
	c := startCluster(t, 3)
	l := c.startQueueLoad(waiters)
	c.Eventually("every owner has had a grant", func(context.Context) bool { return len(l.starved(nil)) == 0 })
	began := time.Now()
	slowest := time.Duration(0)
	grants := l.grantCounts()
	for kill := range testsize.Pick(20, round) {
		leader := c.Leader()
		before := l.count()
		killed := time.Now()
		c.Kill(leader)
		c.Eventually("grants resume", func(context.Context) bool { return l.count() > before+10 })
		slowest = max(slowest, time.Since(killed))
		c.Start(leader)
		c.AwaitAgreement()
		if (kill+1)%round == 0 {
			c.Eventually("every owner has had another grant", func(context.Context) bool {
				return len(l.starved(grants)) == 0
			})
			grants = l.grantCounts()
		}
	}
	took := time.Since(began)
	// The watcher may lag.
	acked := l.count()
	c.Eventually("the watcher has caught up", func(context.Context) bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.granted) >= acked
	})
	l.end()
	l.check(waiters)
	t.Logf("%d grants, %d acknowledged, in %v; slowest failover: %v",
		len(l.granted), len(l.acked), took.Round(time.Millisecond), slowest.Round(time.Millisecond))
}

// check compares the acknowledged grants with the watch events, and limits the gaps.
func (l *queueLoad) check(waiters int) {
	l.t.Helper()
	for epoch, owner := range l.acked {
		if epoch <= uint64(len(l.granted)) && l.granted[epoch-1] != owner {
			l.t.Errorf("epoch %d was acknowledged to %s, but the watcher saw %s", epoch, owner, l.granted[epoch-1])
		}
	}
	// Before its first grant, an owner may not have joined the queue yet.
	first, later := l.longestGaps()
	l.t.Logf("longest gap before a first grant: %+v; between grants: %+v", first, later)
	// In a perfect queue, a gap is at most waiters-1 grants. The limit allows five turns of the queue.
	if limit := 5 * waiters; later.grants > limit {
		l.t.Errorf("%s was passed over by %d grants, more than %d", later.owner, later.grants, limit)
	}
}
