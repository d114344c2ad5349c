package integration_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A watch delivers events, and positions: points in the log after which another watch can resume. The tests use these
// helpers from other files:
//
//	c.dial(nodes...)   a client of those nodes, or of all
//	c.within(d)        a context with a timeout
//	c.mustWatchTo      watches until a log index, and returns what it received
//	watched.take       collects the records, events and position of one update
//	c.checkHistory     compares events with the history that the cluster stores for each key
//	testsize.Pick      its first argument, or the second in a short test

// The test first records all events of ten keys from node 0. A watch that resumes in the middle, on any node, must
// deliver exactly the rest of those events. A watch with a filter must deliver exactly the matching ones.
func TestWatchIsIdenticalOnEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		client := c.dial()
		start := c.currentPosition(client)
		const keysPerPrefix = 5
		c.runLifecycles(client, "a", keysPerPrefix)
		c.runLifecycles(client, "b", keysPerPrefix)
		c.eventually("all leases expire", func(ctx context.Context) bool {
			page, err := client.List(ctx, lease.ListRequest{Selection: lease.HeldOnly})
			return err == nil && len(page.Results) == 0
		})
		end := c.currentPosition(client)
		req := lease.WatchRequest{Renewals: true, After: start}
		unfiltered := c.mustWatchTo(c.dial(0), req, end.Index)
		events := eventsUpTo(unfiltered.events, end.Index)
		c.checkHistory(events, start.Index, append(keysOf("a", keysPerPrefix), keysOf("b", keysPerPrefix)...))

		// runLifecycles has acquired, renewed, forgotten, released and reacquired each key, which then expired. That is
		// one renewal and five other events per key. There can be more renewals, because a retried renewal causes a
		// second event, unlike the other mutations.
		const keys = 2 * keysPerPrefix
		renewals := count(events, lease.Renewed)
		assert.Equal(t, keys, count(events, lease.Expired), "expiries")
		assert.GreaterOrEqual(t, renewals, keys, "renewals")
		assert.Equal(t, 5*keys, len(events)-renewals, "events other than renewals")
		if r := events[0].Record; r.Attributes["addr"] != "h:1" || events[0].Kind != lease.Acquired {
			t.Errorf("first event = %+v, want an acquire with attributes", events[0])
		}

		// Each node resumes from a different fifth of the positions.
		for node := range 3 {
			for i, from := range unfiltered.positions {
				if i%5 != node {
					continue
				}
				req.After = from
				got := c.mustWatchTo(c.dial(node), req, end.Index)
				want := slices.DeleteFunc(slices.Clone(events), func(e lease.Event) bool { return e.Index <= from.Index })
				if got := eventsUpTo(got.events, end.Index); !sameEvents(got, want) {
					t.Errorf("node %d delivered different events after %v", node, from)
				}
			}
		}

		for _, filtered := range []lease.WatchRequest{
			{Key: "a/3"},
			{Prefix: "b/"},
			{Prefix: "a/3", Renewals: true},
			{Key: "a/"}, // matches nothing: a key is not a prefix
		} {
			filtered.After = start
			got := eventsUpTo(c.mustWatchTo(c.dial(1), filtered, end.Index).events, end.Index)
			want := slices.DeleteFunc(slices.Clone(events), func(e lease.Event) bool { return !matchesWatch(filtered, e) })
			if !sameEvents(got, want) {
				t.Errorf("Watch(%+v) delivered %d events, want the %d that match", filtered, len(got), len(want))
			}
		}
	})
}

// matchesWatch reports whether e passes the filters of req.
func matchesWatch(req lease.WatchRequest, e lease.Event) bool {
	if e.Kind == lease.Renewed && !req.Renewals {
		return false
	}
	if req.Key != "" {
		return e.Record.Key == req.Key
	}
	return strings.HasPrefix(e.Record.Key, req.Prefix)
}

func sameEvents(a, b []lease.Event) bool {
	return slices.EqualFunc(a, b, func(x, y lease.Event) bool { return reflect.DeepEqual(x, y) })
}

// A watch with Sync first lists the records, page by page, and then delivers events. Here writers change the keys
// during the listing. Applying the events to the listed records must still give the final state.
func TestWatchSyncReproducesState(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		client := c.dial()
		ctx, stop := context.WithCancel(c.within(time.Minute))
		defer stop()
		var writers, watchers sync.WaitGroup
		writeCtx := c.within(2 * time.Minute) // a canceled request could be applied after the final read
		// write acquires a key, and releases it half of the time.
		write := func(req lease.AcquireRequest) {
			a, err := client.Acquire(writeCtx, req)
			if err == nil && rand.N(2) == 0 {
				_, _ = client.Release(writeCtx, lease.ReleaseRequest{Key: req.Key, Owner: req.Owner, Epoch: a.Record.Epoch})
			}
		}

		// Each node serves one watch of all records, and one of the held ones.
		const nodes, selections = 3, 2
		var synced atomic.Uint64 // the number of complete listings

		// Each writer has a shard of the keys: with 20 shards, writer 3 has the keys 3, 23, 43 and so on. It creates
		// them, and then acquires them at random until the listings are complete.
		keys, shards := testsize.Pick(2500, 600), testsize.Pick(50, 20) // a page has 250
		for shard := range shards {
			writers.Go(func() {
				for i := shard; i < keys; i += shards {
					write(lease.AcquireRequest{Key: fmt.Sprintf("k/%05d", i), Owner: "o", TTL: time.Minute})
				}
			})
		}
		writers.Wait()
		for shard := range shards {
			writers.Go(func() {
				for n := 1; ctx.Err() == nil && synced.Load() < nodes*selections; n++ {
					key := fmt.Sprintf("k/%05d", shard+shards*rand.N(keys/shards))
					ttl := lease.MinTTL * time.Duration(1+rand.N(100))
					write(lease.AcquireRequest{Key: key, Owner: "o", TTL: ttl})
					if n%50 == 0 { // rarely, because a listing takes no time, and must meet writes
						time.Sleep(time.Second)
					}
				}
			})
		}

		var end atomic.Uint64 // the index at which the watches stop, or 0 while the writers run
		var watches [nodes][selections]*watched
		for node := range watches {
			for selection := range watches[node] {
				w := &watched{}
				watches[node][selection] = w
				reader := c.dial(node)
				watchers.Go(func() {
					req := lease.WatchRequest{
						Prefix:    "k/",
						Sync:      true,
						Renewals:  true,
						Selection: lease.Selection(selection),
					}
					for u, err := range reader.Watch(c.within(time.Minute), req) {
						if err != nil {
							t.Error(err)
							return
						}
						w.take(u)
						if u.Synced {
							synced.Add(1)
						}
						if e := end.Load(); e > 0 && w.position.Index >= e {
							return
						}
					}
				})
			}
		}
		c.eventually("all have synced", func(context.Context) bool {
			return synced.Load() == nodes*selections || t.Failed()
		})

		// Each listing and the events after it must add up to the final state.
		stop()
		writers.Wait()
		final := c.recordsByKey(client, "k/")
		end.Store(c.currentPosition(client).Index)
		watchers.Wait()
		for node := range watches {
			for selection, w := range watches[node] {
				c.checkListing(w, final, lease.Selection(selection))
			}
		}
	})
}

// recordsByKey lists all records under prefix.
func (c *cluster) recordsByKey(store lease.Store, prefix string) map[string]lease.Record {
	c.t.Helper()
	records := map[string]lease.Record{}
	req := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize}
	for {
		page, err := store.List(c.within(20*time.Second), req)
		require.NoError(c.t, err)
		for _, result := range page.Results {
			records[result.Record.Key] = result.Record
		}
		if page.NextPageToken == "" {
			return records
		}
		req.PageToken = page.NextPageToken
	}
}

// Leaders and watched nodes restart under load. Each watch must deliver exactly the history.
func TestWatchResumesAcrossFailovers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		client := c.dial()
		start := c.currentPosition(client)
		ctx, stop := context.WithCancel(c.within(2 * time.Minute))
		defer stop()
		var watchers, writers sync.WaitGroup
		var end atomic.Uint64 // the index at which the watches stop, or 0 while the writers run
		var watches [4]*watched
		for i := range watches {
			watches[i] = &watched{}
			reader := c.dial()
			watchers.Go(func() {
				req := lease.WatchRequest{Prefix: "k/", Renewals: true, After: start}
				for u, err := range reader.Watch(c.within(2*time.Minute), req) {
					if err != nil {
						t.Error(err)
						return
					}
					watches[i].take(u)
					if e := end.Load(); e > 0 && watches[i].position.Index >= e {
						return
					}
				}
			})
		}
		keys := testsize.Pick(40, 10)
		for i := range keys {
			writers.Go(func() { mutateAtRandom(ctx, client, fmt.Sprintf("k/%d", i)) })
		}

		// Restart two successive leaders, and then a follower. c.leader waits until the cluster serves again.
		for n := range 3 {
			i := c.leader()
			if n == 2 {
				i = (i + 1) % 3
			}
			c.Stop(i)
			c.leader()
			c.Start(i)
		}
		writers.Wait()
		end.Store(c.currentPosition(client).Index)
		watchers.Wait()
		for _, w := range watches {
			c.checkHistory(eventsUpTo(w.events, end.Load()), start.Index, keysOf("k", keys))
		}
		if len(watches[0].events) < keys {
			t.Errorf("got %d events, want at least one per key", len(watches[0].events))
		}
	})
}

// mutateAtRandom tries eight times to acquire key. It renews half of the grants, and releases half of them.
func mutateAtRandom(ctx context.Context, store lease.Store, key string) {
	for n := 0; n < 8 && ctx.Err() == nil; n++ {
		a, err := store.Acquire(ctx, lease.AcquireRequest{
			Key:   key,
			Owner: fmt.Sprint("o", n),
			TTL:   lease.MinTTL * time.Duration(1+rand.N(10)),
		})
		if err != nil {
			continue // the previous lease has not expired
		}
		if rand.N(2) == 0 {
			_, _ = store.Renew(ctx, lease.RenewRequest{
				Key:   key,
				Owner: a.Record.Owner,
				Epoch: a.Record.Epoch,
				TTL:   time.Second,
			})
		}
		if rand.N(2) == 0 {
			_, _ = store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: a.Record.Owner, Epoch: a.Record.Epoch})
		}
		select {
		case <-time.After(time.Duration(rand.N(800)) * time.Millisecond):
		case <-ctx.Done():
		}
	}
}
