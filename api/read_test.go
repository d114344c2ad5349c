package api_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A leader has two clocks. n.now is the time in its last log entry, initially 1,000,000 ms, and only that can
// expire a lease. n.reading is the current time. If a lease has expired only by the reading, a read must first
// write the reading to the log. That is a tick, and n.ticks counts them.

// get reads the key "k".
func get(t *testing.T, n *testNode, consistency lease.Consistency) *leasepb.Result {
	t.Helper()
	resp, err := n.leases.Get(testContext(t), &leasepb.GetRequest{Key: "k", Stale: consistency == lease.Stale})
	require.NoError(t, err)
	return resp
}

// until is the lease's expiry, now the log's clock, and read the leader's reading. The remaining time counts from the
// later clock, and is rounded up to milliseconds.
func TestReadUsesLeaderClockForRemainingTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		for _, c := range []struct {
			name             string
			until, now, read lease.Instant
			remaining        int32
			ticks            int
		}{
			{name: "held", until: at(1_000_500), now: at(1_000_000), read: at(1_000_200), remaining: 300, ticks: 0},
			{
				name:      "held by a nanosecond",
				until:     at(1_000_500),
				now:       at(1_000_000),
				read:      at(1_000_500) - 1,
				remaining: 1,
				ticks:     0,
			},
			{
				name:      "expired only on the leader's clock",
				until:     at(1_000_500),
				now:       at(1_000_000),
				read:      at(1_000_500),
				remaining: 0,
				ticks:     1,
			},
			{
				name:      "expired in the log",
				until:     at(1_000_500),
				now:       at(1_000_500),
				read:      at(1_000_500),
				remaining: 0,
				ticks:     0,
			},
			{
				name:      "a reading behind the log",
				until:     at(1_000_500),
				now:       at(1_000_400),
				read:      at(1_000_000),
				remaining: 100,
				ticks:     0,
			},
		} {
			n.locked(func() {
				n.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: c.until}}
				n.now = c.now
				n.reading = c.read
				n.ticks = 0
			})
			a := get(t, n, lease.Linearizable)
			if a.GetRemainingMs() != c.remaining || n.ticks != c.ticks {
				t.Errorf("%s: %d ms remain after %d ticks, want %d after %d",
					c.name, a.GetRemainingMs(), n.ticks, c.remaining, c.ticks)
			}
		}
	})
}

func TestReadOfUnknownKeyIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		a := get(t, n, lease.Linearizable)
		if a.GetKey() != "k" || a.GetEpoch() != 0 || a.GetRemainingMs() != 0 || n.ticks != 0 {
			t.Errorf("Get = %v after %d ticks, want a free key and no ticks", a, n.ticks)
		}
	})
}

// By the reading, the lease has long expired. But the log's clock never advances, so the read must report it as held.
func TestReadReportsExpiryOnlyOnceCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			n.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: at(1_000_500)}}
			n.reading = at(2_000_000)
			n.tick = func(context.Context) error { return nil } // succeeds without advancing the clock
		})
		if a := get(t, n, lease.Linearizable); a.GetRemainingMs() != 500 || a.GetNowMs() != 1_000_000 {
			t.Errorf("Get = %v, want 500 ms remaining at 1000000", a)
		}
		if n.ticks == 0 || n.ticks > 2 {
			t.Errorf("%d ticks for one read, want 1 or 2", n.ticks)
		}
	})
}

func TestReadWithoutConfirmationIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, injectFault := range map[string]func(*fakeNode){
			"no confirmation": func(f *fakeNode) { f.confirm = func(context.Context) error { return lease.ErrUnavailable } },
			"tick unknown":    func(f *fakeNode) { f.tick = func(context.Context) error { return lease.ErrOutcomeUnknown } },
			"tick impossible": func(f *fakeNode) { f.tick = func(context.Context) error { return lease.ErrUnavailable } },
			"leadership lost": func(f *fakeNode) {
				f.confirm = func(context.Context) error { f.locked(func() { f.leads = false }); return nil }
			},
		} {
			n := startLeader(t)
			n.locked(func() {
				n.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: at(1_000_500)}}
				n.reading = at(1_000_500)
				injectFault(n.fakeNode)
			})
			_, err := n.leases.Get(testContext(t), &leasepb.GetRequest{Key: "k"})
			// The node itself must say UNAVAILABLE, even if the outcome of its tick is unknown: a read is safe to
			// retry.
			t.Log(name)
			wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
		}
	})
}

func TestStaleReadNeedsNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := start(t, "n3") // no leader, no peers
		n.locked(func() {
			n.confirm = func(context.Context) error { return errors.New("unexpected ConfirmLeadership") }
			n.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: at(1_000_500)}}
			n.entries = []lease.HistoryEntry{{Index: 1, Op: lease.OpAcquire, Key: "k", Owner: "o", Epoch: 1}}
		})
		if a := get(t, n, lease.Stale); a.GetRemainingMs() != 500 || a.GetEpoch() != 1 {
			t.Errorf("stale Get = %v, want epoch 1 with 500 ms remaining", a)
		}
		list, err := n.leases.List(testContext(t), &leasepb.ListRequest{Stale: true})
		if err != nil || len(list.GetLeases()) != 1 || list.GetNowMs() != 1_000_000 {
			t.Errorf("stale List = %v, %v, want 1 lease at 1000000", list, err)
		}
		history, err := n.leases.History(testContext(t), &leasepb.HistoryRequest{Stale: true})
		if err != nil || len(history.GetEntries()) != 1 {
			t.Errorf("stale History = %v, %v, want 1 entry", history, err)
		}
	})
}

func TestStaleReadCountsAsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		get(t, n, lease.Stale)
		n.locked(func() { require.Len(t, n.counted, 1) })
	})
}

// The reading is 250 ms ahead of the log, so a0 to a2 have expired. The result lists the others as
// key:remaining.
func TestListPageIsConsistent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			n.reading = at(1_000_250)
			for i := range 10 { // a0 to a9 expire 100 ms apart
				n.records = append(n.records, lease.Record{Key: fmt.Sprintf("a%d", i), Owner: "o", Epoch: 1, LeaseUntil: at(1_000_000 + int64(i)*100)})
			}
			n.records = append(n.records, lease.Record{Key: "b", Owner: "o", Epoch: 1, LeaseUntil: at(1_009_000)})
		})
		req := &leasepb.ListRequest{Prefix: "a", HeldOnly: true, PageSize: 3}
		var seen []string
		for {
			resp, err := n.leases.List(testContext(t), req)
			require.NoError(t, err)
			for _, l := range resp.GetLeases() {
				seen = append(seen, fmt.Sprintf("%s:%d", l.GetKey(), l.GetRemainingMs()))
			}
			req.PageToken = resp.GetNextPageToken()
			if req.PageToken == "" {
				break
			}
		}
		if got, want := strings.Join(seen, " "), "a3:50 a4:150 a5:250 a6:350 a7:450 a8:550 a9:650"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if n.ticks != 1 {
			t.Errorf("%d ticks, want 1 for the first page", n.ticks)
		}
	})
}

// A lease expires every millisecond, and each tick takes 5 ms, so the log never catches up with the reading.
// The read must settle for the log's clock after two ticks.
func TestListCompletesDuringContinuousExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			for i := range 100 {
				n.records = append(n.records, lease.Record{Key: fmt.Sprintf("k%02d", i), Owner: "o", Epoch: 1, LeaseUntil: at(1_000_000 + int64(i))})
			}
			n.reading = at(1_000_005)
			n.tick = func(context.Context) error {
				n.now, n.reading = n.reading, n.reading.Add(5*time.Millisecond)
				return nil
			}
		})
		resp, err := n.leases.List(testContext(t), &leasepb.ListRequest{})
		if err != nil || n.ticks != 2 {
			t.Fatalf("List = %v after %d ticks, want success after 2", err, n.ticks)
		}
		for i, l := range resp.GetLeases() {
			if want := max(0, 1_000_000+int32(i)-int32(resp.GetNowMs())); l.GetRemainingMs() != want {
				t.Errorf("listed %v, want %d ms remaining at %.0f", l, want, resp.GetNowMs())
			}
		}
	})
}

func TestPageTokenIsBoundToRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			n.records = []lease.Record{{Key: "a1", Epoch: 1}, {Key: "a2", Epoch: 1}}
			n.entries = []lease.HistoryEntry{{Index: 1, Key: "a1"}, {Index: 2, Key: "a1"}}
		})
		list, err := n.leases.List(testContext(t), &leasepb.ListRequest{Prefix: "a", PageSize: 1})
		if err != nil || list.GetNextPageToken() == "" {
			t.Fatalf("List = %v, %v, want a page token", list, err)
		}
		history, err := n.leases.History(testContext(t), &leasepb.HistoryRequest{Key: "a1", PageSize: 1})
		if err != nil || history.GetNextPageToken() == "" {
			t.Fatalf("History = %v, %v, want a page token", history, err)
		}
		token := list.GetNextPageToken()
		for name, req := range map[string]*leasepb.ListRequest{
			"other prefix":     {Prefix: "b", PageToken: token},
			"other selection":  {Prefix: "a", HeldOnly: true, PageToken: token},
			"history token":    {Prefix: "a1", PageToken: history.GetNextPageToken()},
			"cut":              {Prefix: "a", PageToken: token[:len(token)-2]},
			"lengthened":       {Prefix: "a", PageToken: token + "AA"},
			"another version":  {Prefix: "a", PageToken: "Ag" + token[2:]},
			"with a line feed": {Prefix: "a", PageToken: token[:4] + "\n" + token[4:]},
			"not base64":       {Prefix: "a", PageToken: "ö"},
		} {
			_, err := n.leases.List(testContext(t), req)
			t.Log(name)
			wantInvalid(t, err, "page_token")
		}
		for name, req := range map[string]*leasepb.HistoryRequest{
			"other key":  {Key: "a2", PageToken: history.GetNextPageToken()},
			"prefix":     {Prefix: "a1", PageToken: history.GetNextPageToken()},
			"an index":   {Key: "a1", FromIndex: 1, PageToken: history.GetNextPageToken()},
			"all keys":   {PageToken: history.GetNextPageToken()},
			"list token": {Key: "a", PageToken: token},
		} {
			_, err := n.leases.History(testContext(t), req)
			t.Log(name)
			wantInvalid(t, err, "page_token")
		}
	})
}
