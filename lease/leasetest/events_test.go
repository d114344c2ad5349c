package leasetest_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A position is a point in the store's log, after which a watch can resume. The store "compacts" the log by discarding
// old events. With Sync, a watch begins with a listing of the records, whose first update has Reset. acquire
// (memory_test.go) takes a lease of one minute, and contend tries to acquire, use and release one.

// Ten events too many displace those of the keys 0 to 9, so the oldest one left is that of key 10.
func TestMemoryEventsAreBounded(t *testing.T) {
	const kept = 10_000
	store := leasetest.NewMemory(newClock())
	start := position(t, store)
	var after lease.Position // precedes the oldest retained entry
	for i := range kept + 10 {
		acquire(t, store, fmt.Sprint(i))
		if i == 9 {
			after = position(t, store)
		}
	}
	_, err := firstUpdate(t, store, lease.WatchRequest{After: start})
	compacted, ok := errors.AsType[*lease.CompactedError](err)
	if !ok || compacted.After != start || compacted.Oldest != after {
		t.Errorf("Watch(After: start) = %v, want a CompactedError with oldest position %v", err, after)
	}
	u, err := firstUpdate(t, store, lease.WatchRequest{After: after})
	require.NoError(t, err)
	require.Len(t, u.Events, 1)
	require.Equal(t, "10", u.Events[0].Record.Key)
}

// All leases expire in one log entry, which thus exceeds the limit of 10,000 events. The store must retain it in full,
// or even a watcher that was up to date could not resume.
func TestMemoryRetainsOversizedLatestEntry(t *testing.T) {
	const numLeases = 10_500
	clock := newClock()
	store := leasetest.NewMemory(clock)
	for i := range numLeases {
		acquire(t, store, fmt.Sprintf("%05d", i))
	}
	before := position(t, store)
	clock.Advance(time.Minute)
	u, err := firstUpdate(t, store, lease.WatchRequest{After: before})
	require.NoError(t, err)
	require.Len(t, u.Events, numLeases)
	require.Equal(t, u.Position.Index, u.Events[0].Index, "entry of the first expiry")
	require.Equal(t, u.Position.Index, u.Events[numLeases-1].Index, "entry of the last expiry")
	if !slices.IsSortedFunc(u.Events, func(a, b lease.Event) int { return int(a.Record.LeaseUntil - b.Record.LeaseUntil) }) {
		t.Error("events are not sorted by expiry time")
	}
}

// firstUpdate returns the first update of a watch.
func firstUpdate(t *testing.T, w lease.Watcher, req lease.WatchRequest) (lease.WatchUpdate, error) {
	for u, err := range w.Watch(timeoutContext(t), req) {
		return u, err
	}
	t.Fatal("watch ended without an update")
	panic("unreachable")
}

// timeoutContext returns a context that expires only if the test hangs.
func timeoutContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), polltest.Limit())
	t.Cleanup(cancel)
	return ctx
}

// position returns the current end of the store's log.
func position(t *testing.T, w lease.Watcher) lease.Position {
	t.Helper()
	u, err := firstUpdate(t, w, lease.WatchRequest{})
	require.NoError(t, err)
	return u.Position
}

// A lease that expired before the watch started produces no event, even if nothing observed it.
func TestMemoryWatchOmitsEarlierExpiries(t *testing.T) {
	clock := newClock()
	store := leasetest.NewMemory(clock)
	acquire(t, store, "k")
	clock.Advance(time.Minute)
	for _, req := range []lease.WatchRequest{{}, {Key: "k"}} {
		if u, err := firstUpdate(t, store, req); err != nil || len(u.Events) > 0 {
			t.Errorf("Watch(%+v) = %+v, %v; want no events", req, u, err)
		}
	}
}

// After a watch's first update, the store discards an event that the watcher has not read yet. A plain watch must then
// fail with a CompactedError for its last position, which the test records as "gone". A watch with Sync must start a
// new listing instead, which has the new record.
func TestMemoryCompactDuringWatch(t *testing.T) {
	for _, resync := range []bool{false, true} {
		store := leasetest.NewMemory(newClock())
		lastPosition := lease.Position{}
		var got []string
		for u, err := range store.Watch(timeoutContext(t), lease.WatchRequest{Sync: resync}) {
			compacted, ok := errors.AsType[*lease.CompactedError](err)
			if ok && compacted.After == lastPosition && !resync {
				got = append(got, "gone")
				break
			}
			require.NoError(t, err)
			lastPosition = u.Position
			if len(got) == 0 { // this is the first update
				acquire(t, store, "k")
				store.Compact()
			}
			got = append(got, fmt.Sprint("reset ", u.Reset, ", records ", len(u.Records), ", events ", len(u.Events)))
			if len(u.Records) > 0 {
				break
			}
		}
		want := []string{"reset false, records 0, events 0", "gone"}
		if resync {
			want = []string{"reset true, records 0, events 0", "reset true, records 1, events 0"}
		}
		if !slices.Equal(got, want) {
			t.Errorf("Watch(Sync: %v) = %q, want %q", resync, got, want)
		}
	}
}

// A caught-up watcher can resume, even if entries without events were compacted since.
func TestMemoryWatchResumesAfterCompact(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	acquire(t, store, "k")
	at := position(t, store)
	// A rejected acquire makes an entry without events.
	for range 3 {
		_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "x", TTL: time.Second})
		if lease.CodeOf(err) != lease.CodeHeld {
			t.Fatal(err)
		}
	}
	store.Compact()
	u, err := firstUpdate(t, store, lease.WatchRequest{After: at})
	if err != nil || len(u.Events) > 0 || u.Position.Index <= at.Index {
		t.Errorf("Watch() = %+v, %v; want a later position and no events", u, err)
	}
}

func TestMemoryWatchRejectsForeignPosition(t *testing.T) {
	clock := newClock()
	a := leasetest.NewMemory(clock)
	b := leasetest.NewMemory(clock)
	if _, err := firstUpdate(t, a, lease.WatchRequest{After: position(t, b)}); lease.CodeOf(err) != lease.CodeInvalid {
		t.Errorf("Watch(position of another store) = %v, want INVALID", err)
	}
}

// A caller that changes the attributes in an event or a listing must not change those in the store.
func TestMemoryWatchReturnsCopies(t *testing.T) {
	store := leasetest.NewMemory(newClock())
	at := position(t, store)
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{
		Key:        "k",
		Owner:      "o",
		TTL:        time.Minute,
		Attributes: map[string]string{"a": "1"},
	})
	require.NoError(t, err)
	for _, req := range []lease.WatchRequest{{After: at}, {Sync: true}} {
		u, err := firstUpdate(t, store, req)
		require.NoError(t, err)
		for _, r := range append(u.Records, recordsOf(u.Events)...) {
			r.Attributes["a"] = "2"
		}
	}
	u, err := firstUpdate(t, store, lease.WatchRequest{After: at})
	result, _ := store.Get(t.Context(), lease.GetRequest{Key: "k"})
	if err != nil || u.Events[0].Record.Attributes["a"] != "1" || result.Record.Attributes["a"] != "1" {
		t.Errorf("Watch() = %+v, %v and Get() = %+v, want unmodified attributes", u, err, result)
	}
}

func recordsOf(events []lease.Event) (records []lease.Record) {
	for _, e := range events {
		records = append(records, e.Record)
	}
	return records
}

// A listing plus the later events yields the final state, whenever the watch starts.
func TestMemoryWatchWithConcurrentWriters(t *testing.T) {
	const writers, rounds, keys = 4, 300, 150
	clock := newClock()
	store := leasetest.NewMemory(clock)
	ctx := timeoutContext(t)
	var watchers, wg sync.WaitGroup
	watched := make([]map[string]lease.Record, 6)
	for i := range watched {
		watchers.Go(func() { watched[i] = watchState(t, ctx, store, lease.WatchRequest{Sync: true, Renewals: true}) })
	}
	for writer := range writers {
		wg.Go(func() {
			for round := range rounds {
				// Each writer cycles through all keys, from a different start.
				key := fmt.Sprint((writer*31 + round) % keys)
				contend(t, store, lease.AcquireRequest{
					Key:   key,
					Owner: fmt.Sprint(writer),
					TTL:   time.Second * time.Duration(1+round%3),
				})
				clock.Advance(10 * time.Millisecond)
			}
		})
	}
	wg.Wait()
	// Let all leases expire, and then stop the watchers with the key "end".
	clock.Advance(time.Hour)
	_, err := store.Acquire(ctx, lease.AcquireRequest{Key: "end", Owner: "end", TTL: time.Second})
	require.NoError(t, err)
	watchers.Wait()
	want := watchState(t, ctx, store, lease.WatchRequest{Sync: true})
	for i, got := range watched {
		if !maps.EqualFunc(got, want, func(a, b lease.Record) bool { return reflect.DeepEqual(a, b) }) {
			t.Errorf("watch %d: %d records, want %d", i, len(got), len(want))
		}
	}
}

// watchState applies a listing and its events until it sees the key "end", and returns the records.
func watchState(t *testing.T, ctx context.Context, w lease.Watcher, req lease.WatchRequest) map[string]lease.Record {
	state := map[string]lease.Record{}
	for u, err := range w.Watch(ctx, req) {
		if err != nil {
			t.Error(err)
			return nil
		}
		for _, r := range append(u.Records, recordsOf(u.Events)...) {
			state[r.Key] = r
		}
		// An update without a position is part of a listing that is still incomplete.
		if _, ended := state["end"]; ended && u.Position != (lease.Position{}) {
			return state
		}
	}
	return nil
}
