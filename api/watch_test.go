package api_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These tests change a fake node with applyEntry, and check what a watch sends. Entries are numbered from 1,
// and position(n) is the place in the stream after entry n. A watch with Sync first lists the current records,
// in pages. The hook afterList lets a test change the state between two pages.

// Times on the cluster clock.
var (
	initialClock    = at(1_000_000)     // of a new fake node; it stands still unless a test moves it
	grantExpiry     = at(1_000_000_000) // of each lease from grantChange
	pastGrantExpiry = at(2_000_000_000)
)

type watchStream = grpc.ServerStreamingClient[leasepb.WatchResponse]

// eventLogState exposes a fake node's records to its event log.
type eventLogState struct{ *fakeNode }

func (s eventLogState) Leases(func(eventlog.RecordChange)) (uint64, lease.Instant, error) {
	now, _ := s.Clock()
	return s.AppliedIndex(), now, nil
}

func (s eventLogState) Records(keys []string) ([]lease.Record, uint64, error) {
	records := make([]lease.Record, len(keys))
	for i, key := range keys {
		view, _ := s.Get(key)
		records[i] = view.Record
	}
	return records, s.AppliedIndex(), nil
}

func (eventLogState) Attached(lease.SessionID, string, int) ([]string, error) { return nil, nil }

// startWatched runs a leader with an event log.
func startWatched(t *testing.T, limits eventlog.Limits, options watch.Options) *testNode {
	t.Helper()
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.eventLog = eventlog.Open(eventLogState{f}, limits)
		node.Watch = options
		f.leads = true
		f.leader = api.Leader{ID: "n1", APIAddr: "n1:7201"}
		f.applied = 0
	})
	t.Cleanup(n.eventLog.Close)
	return n
}

// applyEntry applies a log entry with the given changes to the records and the event log, and returns its
// index.
func (f *fakeNode) applyEntry(changes ...eventlog.RecordChange) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied++
	for _, c := range changes {
		at, found := slices.BinarySearchFunc(f.records, c.After.Key, func(r lease.Record, key string) int {
			return strings.Compare(r.Key, key)
		})
		if !found {
			f.records = slices.Insert(f.records, at, lease.Record{})
		}
		// The change of a renewal has no attributes, so the record keeps those that it had.
		attributes := f.records[at].Attributes
		f.records[at] = *c.After
		if c.Op == lease.OpRenew {
			f.records[at].Attributes = attributes
		}
		if c.Op == lease.OpRetire {
			f.records = slices.Delete(f.records, at, at+1)
		}
	}
	f.eventLog.Add([]eventlog.AppliedEntry{{Index: f.applied, Now: f.now, Changes: changes}})
	return f.applied
}

// grantChange returns a grant of key at epoch 1. It lasts until grantExpiry, so it expires only if a test moves the
// clock.
func grantChange(key string, attributes map[string]string) eventlog.RecordChange {
	return eventlog.RecordChange{Op: lease.OpAcquire, After: &lease.Record{
		Key:        key,
		Owner:      "o",
		Epoch:      1,
		LeaseUntil: grantExpiry,
		Attributes: attributes,
	}}
}

func (n *testNode) watch(t *testing.T, req *leasepb.WatchRequest) watchStream {
	t.Helper()
	stream, _ := n.watchFor(t, req)
	return stream
}

// watchFor begins a watch that ends when cancel is called.
func (n *testNode) watchFor(t *testing.T, req *leasepb.WatchRequest) (stream watchStream, cancel context.CancelFunc) {
	t.Helper()
	ctx, cancel := context.WithCancel(testContext(t))
	t.Cleanup(cancel)
	stream, err := n.leases.Watch(ctx, req)
	require.NoError(t, err)
	return stream, cancel
}

func recvUpdate(t *testing.T, stream watchStream) lease.WatchUpdate {
	t.Helper()
	m, err := stream.Recv()
	require.NoError(t, err)
	u, err := wire.UpdateFromProto(m)
	require.NoError(t, err)
	return u
}

// drain reads until the stream fails, and returns the last position.
func drain(stream watchStream) (last lease.Position, err error) {
	for {
		m, err := stream.Recv()
		if err != nil {
			return last, wire.FromCall(err, wire.Reads)
		}
		if m.GetPosition() != "" {
			last, _ = lease.ParsePosition(m.GetPosition())
		}
	}
}

func position(index uint64) lease.Position { return lease.Position{ClusterID: "c-1", Index: index} }

func TestWatchSendsPositionAtStartAndWhenIdle(t *testing.T) {
	synctest.Test(t, testWatchSendsPositionAtStartAndWhenIdle)
}

func testWatchSendsPositionAtStartAndWhenIdle(t *testing.T) {
	n := startInBubble(t, eventlog.Limits{}, watch.Options{ProgressInterval: 50 * time.Millisecond}, func(*fakeNode) {})
	n.leases, _ = n.client()

	// A new watch starts at the current position, without the earlier event.
	n.applyEntry(grantChange("before", nil))
	stream := n.watch(t, &leasepb.WatchRequest{})
	if u := recvUpdate(t, stream); u.Position != position(1) || len(u.Events) > 0 || u.Now != initialClock {
		t.Errorf("first update = %+v, want position 1 at time 1000000 without events", u)
	}

	// An event arrives with its position.
	n.applyEntry(grantChange("k", map[string]string{"a": "b"}))
	want := *grantChange("k", map[string]string{"a": "b"}).After
	u := recvUpdate(t, stream)
	if u.Position != position(2) || len(u.Events) != 1 || !reflect.DeepEqual(u.Events[0].Record, want) {
		t.Errorf("update = %+v, want the grant of k at position 2", u)
	}

	// After an entry without events, the periodic update reports the new position.
	n.applyEntry()
	for u := recvUpdate(t, stream); u.Position != position(3); u = recvUpdate(t, stream) {
		if u.Position != position(2) || len(u.Events) > 0 {
			t.Fatalf("idle update = %+v, want position 2 without events", u)
		}
	}

	// Without a leader, watches fail. Only the events that the node already has can still be read.
	n.locked(func() { n.leads, n.leader = false, api.Leader{} })
	if _, err := drain(stream); !errors.Is(err, lease.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("watch without a leader: %v, want ErrUnavailable", err)
	}
	if _, err := drain(n.watch(t, &leasepb.WatchRequest{})); !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("new watch without a leader: %v, want ErrUnavailable", err)
	}
	if got := n.watch(t, &leasepb.WatchRequest{After: position(1).String()}); len(recvUpdate(t, got).Events) != 1 {
		t.Error("retained events were not served without a leader")
	}
}

// One entry has 25,000 events, which need several messages. Only the last message may have a position, because a client
// that resumes from there must not miss any of the events.
func TestWatchSplitsLargeEntryWithOnePosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{}, watch.Options{})
		stream := n.watch(t, &leasepb.WatchRequest{})
		recvUpdate(t, stream)
		changes := make([]eventlog.RecordChange, 25_000)
		for i := range changes {
			changes[i] = grantChange(fmt.Sprintf("%05d", i), nil)
		}
		n.applyEntry(changes...)

		// Read up to the first message with a new position. A periodic update from before the entry may come first.
		var events []lease.Event
		var u lease.WatchUpdate
		messages := 0
		for {
			u = recvUpdate(t, stream)
			messages++
			events = append(events, u.Events...)
			if len(u.Events) > 0 {
				require.Equal(t, u.Events[0].At, u.Now, "clock of a part of the entry")
			}
			hasPosition := u.Position != (lease.Position{})
			isFromBeforeEntry := u.Position == position(0) && len(u.Events) == 0
			if hasPosition && !isFromBeforeEntry {
				break
			}
		}

		if u.Position != position(1) || messages < 3 || len(events) != len(changes) {
			t.Errorf("%d messages with %d events up to %v, want at least 3 with all events up to position 1",
				messages, len(events), u.Position)
		}
		for i, e := range events {
			if e.Record.Key != changes[i].After.Key {
				t.Fatalf("event %d has unexpected key %s", i, e.Record.Key)
			}
		}
	})
}

// Twenty watches stop reading while large events pile up. Each must end with a WatchTooSlowError, either
// because the event log has dropped its events, or because its message has timed out.
func TestWatchCancelsSlowClient(t *testing.T) {
	large := map[string]string{"a": strings.Repeat("x", 4000)}
	for name, c := range map[string]struct {
		limits  eventlog.Limits
		opts    watch.Options
		entries int
	}{
		"unread events are compacted": {
			limits:  eventlog.Limits{Events: 100},
			opts:    watch.Options{},
			entries: testsize.Pick(20_000, 6000),
		},
		"send timeout": {
			limits:  eventlog.Limits{},
			opts:    watch.Options{SendTimeout: 100 * time.Millisecond},
			entries: 6000, // all of them are kept
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startWatched(t, c.limits, c.opts)

				// Open the watches. Their clients run in this process, so fixed flow-control windows keep their buffers
				// from distorting the heap measurement.
				addr := addrOf(n.public)
				conn := n.connect(t, addr, grpc.WithInitialWindowSize(64<<10), grpc.WithInitialConnWindowSize(64<<10))
				n.leases = leasepb.NewLeaseServiceClient(conn)
				var streams []watchStream
				for range 20 {
					streams = append(streams, n.watch(t, &leasepb.WatchRequest{}))
					recvUpdate(t, streams[len(streams)-1])
				}

				// Add events of 4 kB each, which nobody reads.
				before := liveHeap()
				for i := range c.entries {
					n.applyEntry(grantChange(fmt.Sprint(i%100), large))
				}
				require.NoError(t, n.eventLog.Await(testContext(t), uint64(c.entries)))
				if c.opts.SendTimeout > 0 {
					polltest.Eventually(t, 20*time.Second, "all watches are canceled", func() bool {
						return gauge(t, n, "leasenode_slow_watchers_total") == 20
					})
				}

				// The node's memory stays bounded. Its event log and its limit on unread messages, the send budget,
				// take about 90 MB, plus the clients. A queue per watcher would take 20 times the size of the events.
				grown := int64(liveHeap()) - int64(before)
				t.Logf("after %d MB of events that 20 watchers have not read, the heap has %d MB more",
					c.entries*4/1000, grown>>20)
				if grown > 200<<20 {
					t.Error("the heap grew by more than the event log and the send budget")
				}

				// Each watch ends with an error whose Last is the last position that the client has received.
				for _, stream := range streams {
					last, err := drain(stream)
					var slow *protocol.WatchTooSlowError
					require.ErrorAs(t, err, &slow)
					require.Equal(t, "c-1", slow.Last.ClusterID)
					// A message that timed out may still have been delivered, so the positions can differ in that case.
					if c.opts.SendTimeout == 0 && last.Index > 0 {
						require.Equal(t, last, slow.Last)
					}
				}
				assert.Equal(t, 20.0, gauge(t, n, "leasenode_slow_watchers_total"), "canceled watches")
				assert.Zero(t, gauge(t, n, "leasenode_watchers"), "open watches")
			})
		})
	}
}

func liveHeap() uint64 {
	runtime.GC()
	runtime.GC() // the first cycle does not free pooled objects
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}

// gauge returns the value of a gauge or a counter without labels.
func gauge(t *testing.T, n *testNode, name string) float64 {
	t.Helper()
	families, err := n.registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		if family.GetName() == name {
			return family.GetMetric()[0].GetGauge().GetValue() + family.GetMetric()[0].GetCounter().GetValue()
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}

// changesAfterPage returns the changes that follow a page of a listing of "k/". Pages count from 1.
//
//	k/0000, k/1500, k/2499  get the epoch page+1; they are at the start, middle and end of the listing
//	k/0000/PAGE             is added, in the part that has been listed already
//	z/PAGE                  is added, outside the prefix
//	k/0001                  is retired, only after the first page
func changesAfterPage(page int) []eventlog.RecordChange {
	var changes []eventlog.RecordChange
	for _, key := range []string{"k/0000", "k/1500", "k/2499"} {
		regrant := grantChange(key, nil)
		regrant.Before = new(*regrant.After) // a copy, which keeps epoch 1
		regrant.After.Epoch = uint64(page + 1)
		changes = append(changes, regrant)
	}
	changes = append(changes, grantChange(fmt.Sprintf("k/0000/%d", page), nil))
	changes = append(changes, grantChange(fmt.Sprintf("z/%d", page), nil))
	if page == 1 {
		retired := grantChange("k/0001", nil)
		retired.Op = lease.OpRetire
		retired.Before = retired.After
		changes = append(changes, retired)
	}
	return changes
}

// A listing of 2,500 keys takes several pages, and the state changes after each page. Some of the changed keys have
// been listed already, and others have not. The listing must still add up to the state at one position, from which the
// events continue. The event log retains the changes of only a few pages.
func TestWatchListingIsConsistent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{Events: 16}, watch.Options{})
		var changes []eventlog.RecordChange
		for i := range 2500 {
			changes = append(changes, grantChange(fmt.Sprintf("k/%04d", i), nil))
		}
		n.applyEntry(changes...)
		pages := 0
		n.locked(func() {
			n.afterList = func() {
				pages++
				n.applyEntry(changesAfterPage(pages)...)
			}
		})
		stream := n.watch(t, &leasepb.WatchRequest{Prefix: "k/", Sync: true})
		records := map[string]lease.Record{}
		var u lease.WatchUpdate
		for !u.Synced {
			u = recvUpdate(t, stream)
			for _, r := range u.Records {
				records[r.Key] = r
			}
			require.Equal(t, initialClock, u.Now, "clock of a part of the listing")
			if len(u.Events) > 0 || (!u.Synced && u.Position != (lease.Position{})) {
				t.Fatalf("update within the listing: %+v, want no events, and no position until synced", u)
			}
		}
		if pages < 3 || u.Position.Index <= 1 {
			t.Fatalf("listed %d pages up to %v, want at least 3 and a position above 1", pages, u.Position)
		}

		// The listing must be the state at which its last page was read. With three pages, the order is:
		//
		//	entry 1 (creates the keys), page 1, entry 2, page 2, entry 3, page 3, entry 4
		//
		// So the listing is at position 3, and includes the changes after pages 1 and 2, but not those after page 3.
		want := map[string]lease.Record{}
		for _, c := range changes {
			want[c.After.Key] = *c.After
		}
		want["k/0001"] = lease.Record{Key: "k/0001"} // a record without an epoch: retired since it was listed
		for page := 1; page < pages; page++ {
			for _, key := range []string{"k/0000", "k/1500", "k/2499"} {
				r := want[key]
				r.Epoch = uint64(page + 1)
				want[key] = r
			}
			added := fmt.Sprintf("k/0000/%d", page)
			want[added] = *grantChange(added, nil).After
		}
		assert.Equal(t, position(uint64(pages)), u.Position)
		assert.Equal(t, want, records)
		// The changes after the last page arrive as events: three new epochs, and the one new key under "k/".
		if next := recvUpdate(t, stream); len(next.Events) != 4 || next.Events[0].Index != u.Position.Index+1 {
			t.Errorf("update after the listing = %+v, want 4 events at the next index", next)
		}
	})
}

// A listing sends a record again if it changes after it was listed. A renewal's event has no attributes, so the listing
// must look them up, and the key may have a newer lease by then:
//
//	entry 1  100 keys are granted, with attributes.
//	entry 2  After the first page, all are renewed.
//	entry 3  After the second and last page, key "0" is granted again, with other attributes.
//
// Every record must end up with its own attributes. In particular, the old lease of "0" must not get the new ones.
func TestWatchListingCompletesRenewedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 100 // their attributes need several messages
		n := startWatched(t, eventlog.Limits{}, watch.Options{ListRecords: keys - 1, ListBytes: 1 << 20})
		attributes := map[string]string{"a": strings.Repeat("x", 4000)}
		var grants, renewals []eventlog.RecordChange
		for i := range keys {
			renewal := grantChange(fmt.Sprint(i), nil)
			renewal.Op = lease.OpRenew
			renewal.After.LeaseUntil = pastGrantExpiry
			renewals = append(renewals, renewal)
			grants = append(grants, grantChange(fmt.Sprint(i), attributes))
		}
		replacement := grantChange("0", map[string]string{"a": "next"})
		replacement.After.Epoch = 2
		n.applyEntry(grants...)
		afterPage := [][]eventlog.RecordChange{renewals, {replacement}}
		n.locked(func() {
			n.afterList = func() {
				n.applyEntry(afterPage[0]...)
				afterPage = afterPage[1:]
			}
		})
		stream := n.watch(t, &leasepb.WatchRequest{Sync: true})
		got := map[string]lease.Record{}
		var u lease.WatchUpdate
		for !u.Synced {
			u = recvUpdate(t, stream)
			for _, r := range u.Records {
				got[r.Key] = r
			}
		}
		for i, renewal := range renewals {
			want := *renewal.After
			want.Attributes = attributes
			if i == 0 && u.Position.Index == 3 { // the listing includes the third entry, which is the replacement
				want = *replacement.After
			}
			if r := got[want.Key]; !reflect.DeepEqual(r, want) {
				t.Fatalf("key %s at %v: epoch %d until %v with %d attributes, want epoch %d until %v with 1",
					want.Key, u.Position, r.Epoch, r.LeaseUntil, len(r.Attributes), want.Epoch, want.LeaseUntil)
			}
		}
	})
}

// listedSessions reads a listing to its end, and returns the session in the last record of each key.
func listedSessions(t *testing.T, stream watchStream) map[string]lease.SessionID {
	t.Helper()
	sessions := map[string]lease.SessionID{}
	for {
		u := recvUpdate(t, stream)
		for _, r := range u.Records {
			sessions[r.Key] = r.Session
		}
		if u.Synced {
			return sessions
		}
	}
}

// A listing must show a session only for a lease that is still held. "early", "held" and "late" are attached to the
// sessions 1 to 3, of which only 2 is alive. After the first page, the clock passes the expiry of all three leases, so
// only "held" lives on. "late" must be listed without its session, and "early", from the first page, must be corrected.
func TestWatchListingHasSessionsOnlyOfHeldLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{}, watch.Options{ListRecords: 2})
		changes := []eventlog.RecordChange{grantChange("early", nil), grantChange("held", nil), grantChange("late", nil)}
		for i, c := range changes {
			c.After.Session = lease.SessionID(i + 1)
		}
		changes[1].InSession = true // the sessions of the others have expired
		n.applyEntry(changes...)
		n.locked(func() {
			n.afterList = func() {
				n.locked(func() { n.now = pastGrantExpiry })
				n.applyEntry()
			}
		})
		stream := n.watch(t, &leasepb.WatchRequest{Sync: true})
		require.Equal(t, map[string]lease.SessionID{"early": 0, "held": 2, "late": 0}, listedSessions(t, stream))
	})
}

// "a" is listed with its session. Before the next page, it leaves the session and expires. The listing must
// send it again, without the session.
func TestWatchListingEndsLeaseThatIsDetachedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{}, watch.Options{ListRecords: 1})
		attached := grantChange("a", nil)
		attached.After.Session = 1
		attached.InSession = true
		withoutSession := grantChange("a", nil).After
		detached := eventlog.RecordChange{Op: protocol.OpDetach, Before: attached.After, After: withoutSession}
		n.applyEntry(attached, grantChange("b", nil))
		n.locked(func() {
			n.afterList = func() {
				n.applyEntry(detached)
				n.locked(func() { n.now, n.afterList = pastGrantExpiry, nil })
				n.applyEntry()
			}
		})
		stream := n.watch(t, &leasepb.WatchRequest{Sync: true})
		require.Equal(t, map[string]lease.SessionID{"a": 0, "b": 0}, listedSessions(t, stream))
	})
}

// The event log retains the last 10 of 30 entries, so the valid positions are "c-1:20" to "c-1:30". The peer
// port serves no watches at all.
func TestWatchRejectsInvalidRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{Events: 10}, watch.Options{})
		for i := range 30 {
			n.applyEntry(grantChange(fmt.Sprint(i), nil))
		}
		require.NoError(t, n.eventLog.Await(testContext(t), 30))
		for name, c := range map[string]struct {
			req  *leasepb.WatchRequest
			code lease.Code
			grpc codes.Code
		}{
			"another cluster":    {&leasepb.WatchRequest{After: "c-2:30"}, lease.CodeInvalid, codes.InvalidArgument},
			"the future":         {&leasepb.WatchRequest{After: "c-1:31"}, lease.CodeInvalid, codes.InvalidArgument},
			"an empty position":  {&leasepb.WatchRequest{After: ":0"}, lease.CodeInvalid, codes.InvalidArgument},
			"position with sync": {&leasepb.WatchRequest{After: "c-1:30", Sync: true}, lease.CodeInvalid, codes.InvalidArgument},
			"a key and a prefix": {&leasepb.WatchRequest{Key: "k", Prefix: "k"}, lease.CodeInvalid, codes.InvalidArgument},
			"a bad key":          {&leasepb.WatchRequest{Key: "\x00"}, lease.CodeInvalid, codes.InvalidArgument},
			"a long prefix":      {&leasepb.WatchRequest{Prefix: strings.Repeat("k", 513)}, lease.CodeInvalid, codes.InvalidArgument},
			"the past":           {&leasepb.WatchRequest{After: "c-1:19"}, lease.CodeCompacted, codes.OutOfRange},
		} {
			_, err := n.watch(t, c.req).Recv()
			wantCode(t, err, wire.Reads, c.code)
			if status.Code(err) != c.grpc {
				t.Errorf("%s: Watch = %v, want %v", name, err, c.grpc)
			}
		}
		if got := recvUpdate(t, n.watch(t, &leasepb.WatchRequest{After: position(20).String()})); len(got.Events) != 10 {
			t.Errorf("Watch after the oldest position = %+v, want 10 events", got)
		}
		if got := requestCount(t, n, "LeaseService/Watch", "COMPACTED"); got != 1 {
			t.Errorf("counted %v COMPACTED watches, want 1", got)
		}
		stream, err := leasepb.NewLeaseServiceClient(n.peer).Watch(testContext(t), &leasepb.WatchRequest{})
		require.NoError(t, err)
		_, err = stream.Recv()
		wantCode(t, err, wire.Reads, lease.CodeUnavailable)
	})
}

func TestWatchOnLaggingFollowerStartsAtLeaderIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := startWatched(t, eventlog.Limits{}, watch.Options{})
		follower := startWith(t, "n2", func(f *fakeNode, _ *api.Config) {
			f.eventLog = eventlog.Open(eventLogState{f}, eventlog.Limits{})
			f.leader = api.Leader{ID: "n1"}
			f.applied = 0
			f.peers["n1"] = leader.peer
		})
		t.Cleanup(follower.eventLog.Close)
		leader.applyEntry(grantChange("k", nil))
		stream := follower.watch(t, &leasepb.WatchRequest{})
		began := make(chan lease.WatchUpdate, 1)
		go func() {
			defer close(began)
			if m, err := stream.Recv(); assert.NoError(t, err) {
				u, err := wire.UpdateFromProto(m)
				assert.NoError(t, err)
				began <- u
			}
		}()
		select {
		case u := <-began:
			t.Fatalf("received %+v, want nothing until the follower catches up", u)
		case <-time.After(100 * time.Millisecond):
		}
		follower.applyEntry(grantChange("k", nil))
		if u := <-began; u.Position != position(1) || len(u.Events) > 0 {
			t.Errorf("first update = %+v, want position 1 without events", u)
		}
	})
}

// A client resumes from a position of the new leader, on a node that still follows the old one. The
// position is valid, so the error must be retryable.
func TestWatchWithDeposedLeaderIsRetryable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deposed := startWatched(t, eventlog.Limits{}, watch.Options{})
		deposed.locked(func() {
			deposed.confirm = func(context.Context) error { return fmt.Errorf("deposed: %w", lease.ErrUnavailable) }
		})
		follower := startWith(t, "n2", func(f *fakeNode, _ *api.Config) {
			f.eventLog = eventlog.Open(eventLogState{f}, eventlog.Limits{})
			f.leader = api.Leader{ID: "n1"}
			f.applied = 0
			f.peers["n1"] = deposed.peer
		})
		t.Cleanup(follower.eventLog.Close)
		for _, n := range []*testNode{deposed, follower} {
			_, err := n.watch(t, &leasepb.WatchRequest{After: position(7).String()}).Recv()
			wantCode(t, err, wire.Reads, lease.CodeUnavailable)
		}
	})
}
