package report

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// The report's timeline draws each lease as a bar, and storeBars computes the bars from what the cluster has reported.
// Bars are in milliseconds since the start of the run. The cluster's clock is 5000 ms ahead of that here, which
// storeBars learns from the one read in Ops.

// Epoch 1 is granted at 100 ms and released at 300. Epoch 2 is granted at 500, and renewed until 1800.
func TestStoreBarsUseWatchEvents(t *testing.T) {
	at := func(ms int64) lease.Instant { return protocol.InstantFromMillis(5000 + ms) }
	event := func(kind lease.EventKind, epoch uint64, now, until int64) history.Watched {
		return history.Watched{
			Mark: history.WatchEvent, Event: kind.String(), Key: "k", Owner: "h1", Epoch: epoch,
			At: at(now), LeaseUntil: at(until),
		}
	}
	run := history.Run{
		Ops: []history.Op{{Kind: history.Get, Outcome: history.OK, Now: at(0)}},
		Watched: []history.Watched{
			event(lease.Acquired, 1, 100, 1100), event(lease.Released, 1, 300, 300),
			event(lease.Acquired, 2, 500, 1500), event(lease.Renewed, 2, 800, 1800),
		},
	}
	want := []bar{{From: 100, Until: 300, Epoch: 1}, {From: 500, Until: 1800, Epoch: 2}}
	if got := storeBars(run, func(string) int { return 0 })["k"]; !slices.Equal(got, want) {
		t.Errorf("storeBars() = %+v, want %+v", got, want)
	}

	// A session extends a lease without an event, so only the final record shows the later end.
	run.Records = []lease.Record{{Key: "k", Epoch: 2, Session: 1, LeaseUntil: at(9000)}}
	want[1].Until = 9000
	if got := storeBars(run, func(string) int { return 0 })["k"]; !slices.Equal(got, want) {
		t.Errorf("storeBars() with a session = %+v, want %+v", got, want)
	}
}

// The grant was trimmed from the stored history, which begins with a renewal at 700 ms.
func TestStoreBarWithoutGrantBeginsWhenFirstSeen(t *testing.T) {
	at := func(ms int64) lease.Instant { return protocol.InstantFromMillis(5000 + ms) }
	run := history.Run{
		Ops: []history.Op{{Kind: history.Get, Outcome: history.OK, Now: at(0)}},
		Stored: []lease.HistoryEntry{
			{Op: lease.OpRenew, Key: "k", Owner: "h1", Epoch: 1, At: at(700)},
			{Op: lease.OpRelease, Key: "k", Owner: "h1", Epoch: 1, At: at(900)},
		},
	}
	want := []bar{{From: 700, Until: 900, Epoch: 1}}
	if got := storeBars(run, func(string) int { return 0 })["k"]; !slices.Equal(got, want) {
		t.Errorf("storeBars() = %+v, want %+v", got, want)
	}

	// A watcher has seen an earlier renewal. The bar then begins when that event was received.
	run.Watched = []history.Watched{{
		Mark: history.WatchEvent, Event: lease.Renewed.String(), Key: "k", Owner: "h1", Epoch: 1,
		At: at(400), LeaseUntil: at(1400), When: 410 * time.Millisecond,
	}}
	want[0].From = 410
	if got := storeBars(run, func(string) int { return 0 })["k"]; !slices.Equal(got, want) {
		t.Errorf("storeBars() with an earlier event = %+v, want %+v", got, want)
	}
}
