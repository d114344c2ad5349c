package api_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A client that never reads its watches must not exhaust a node's memory. So a watch reserves each message in the "send
// budget" before it builds it, and the bytes are "pending" until gRPC has sent them. These tests cover the rules:
//
//   - One connection may use an eighth of the budget, its "share".
//   - While a watch waits for the budget, connections that have left a message unread for a second are closed.
//
// Most tests apply log entries of 24 large changes. That makes a message of about 100 KB. A client's stream accepts
// only 64 KiB without being read, so such a message stays pending.
//
// n.client() opens a new connection. n.startWatch starts a watch, which is unread unless the test receives from it.

const pendingBytes = "leasenode_watch_send_pending_bytes"

// startWithSendBudget starts a node with a send budget of that many bytes. Call it in a bubble.
func startWithSendBudget(t *testing.T, budget int) *bubbleNode {
	t.Helper()
	return startInBubble(t, eventlog.Limits{}, watch.Options{SendBudget: budget}, func(*fakeNode) {})
}

// largeChanges returns grants of n keys under "k/", at the given epoch. Each record has about 4 KiB.
func largeChanges(epoch, n int) (changes []eventlog.RecordChange) {
	for i := range n {
		c := grantChange(fmt.Sprintf("k/%03d", i), map[string]string{"a": strings.Repeat("x", 4000)})
		c.Before = new(*c.After)
		c.After.Epoch = uint64(epoch)
		changes = append(changes, c)
	}
	return changes
}

// watchReader consumes a watch without delay.
type watchReader struct {
	mu         sync.Mutex
	events     []lease.Event
	maxLatency time.Duration // the highest event latency
	err        error
}

// read reads stream until it fails. writtenAt is when each log entry was written.
func (r *watchReader) read(stream watchStream, writtenAt *sync.Map) {
	for {
		m, err := stream.Recv()
		r.mu.Lock()
		r.err = err
		if err != nil {
			r.mu.Unlock()
			return
		}
		for _, e := range m.GetEvents() {
			if at, ok := writtenAt.Load(e.GetIndex()); ok {
				r.maxLatency = max(r.maxLatency, time.Since(at.(time.Time)))
			}
			r.events = append(r.events, lease.Event{Index: e.GetIndex()})
		}
		r.mu.Unlock()
	}
}

// Many unread watches must neither block the writer nor keep active readers from receiving every event
// promptly.
func TestUnreadWatchesStayWithinTheBudget(t *testing.T) {
	t.Run("several on a connection", func(t *testing.T) { unreadWatches(t, 20, testsize.Pick(4, 2)) })
	t.Run("one on a connection", func(t *testing.T) { unreadWatches(t, 40, 1) })
}

// unreadWatches applies an entry every 100 ms, while three watches read everything. It adds connections with perConn
// watches each, which read nothing. One message is a tenth of the budget.
func unreadWatches(t *testing.T, connections, perConn int) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 1 << 20
		entries := testsize.Pick(60, 40)
		n := startWithSendBudget(t, budget)

		// Start the readers, each on its own connection.
		var writtenAt sync.Map // the time of each log entry, by index
		var readers [3]watchReader
		var reads sync.WaitGroup
		var cancels []func()
		defer func() {
			for _, cancel := range cancels {
				cancel()
			}
			reads.Wait()
		}()
		for i := range readers {
			client, _ := n.client()
			stream, cancel := n.startWatch(client, &leasepb.WatchRequest{})
			reads.Go(func() { readers[i].read(stream, &writtenAt) })
			cancels = append(cancels, cancel)
		}
		synctest.Wait()

		// Apply the entries, and sample the pending bytes every 25 ms.
		highest := 0.0
		for round := range entries {
			// Add the unread watches only after three entries. The budget prefers watches that are known to read.
			if round == 3 {
				for range connections {
					client, _ := n.client()
					for range perConn {
						n.startWatch(client, &leasepb.WatchRequest{})
					}
				}
				synctest.Wait()
			}
			before := time.Now()
			writtenAt.Store(n.applyEntry(largeChanges(round+1, 24)...), before)
			if took := time.Since(before); took > 0 {
				t.Errorf("the writer was blocked for %v", took)
			}
			for range 4 {
				synctest.Wait()
				highest = max(highest, gauge(t, n.testNode, pendingBytes))
				time.Sleep(25 * time.Millisecond)
			}
		}
		time.Sleep(5 * time.Second)
		synctest.Wait()

		// The budget was used, but never exceeded.
		closed := gauge(t, n.testNode, "leasenode_slow_watch_connections_closed_total")
		t.Logf("at most %.0f of %d bytes were pending; %v connections were closed", highest, budget, closed)
		if highest > budget || highest < budget/2 {
			t.Errorf("peak pending bytes = %.0f, want half to all of %d", highest, budget)
		}

		// Two unread messages exceed a connection's share, so all connections with several watches are closed. A single
		// message fits, and the budget has room for ten, so up to ten of the 40 connections with one watch may stay.
		mostClosed := closed >= float64(connections)*3/4
		allClosed := closed == float64(connections)
		if !mostClosed || (perConn > 1 && !allClosed) {
			t.Errorf("%v connections of %d were closed, want all (three quarters with one watch each)",
				closed, connections)
		}

		// The readers have received everything in time.
		for i := range readers {
			r := &readers[i]
			r.mu.Lock()
			if r.err != nil || len(r.events) != entries*24 || r.maxLatency > 2500*time.Millisecond {
				t.Errorf("reader %d: %d events, the latest after %v: %v, want all events within 2.5s",
					i, len(r.events), r.maxLatency, r.err)
			}
			t.Logf("highest event latency: %v", r.maxLatency)
			r.mu.Unlock()
		}

		// Unread watches stay open unless their connection was closed.
		left := gauge(t, n.testNode, "leasenode_watchers") - float64(len(readers))
		if left != (float64(connections)-closed)*float64(perConn) {
			t.Errorf("%v unread watches are left, want %d per open connection", left, perConn)
		}
	})
}

// The node cancels a watch whose message is unread for 30 s, so the test looks after 20 s and after 40 s. gRPC retains
// the message even then. It must stay pending until the client reads it, cancels its stream or closes the connection.
func TestWatchMessageCountsUntilReadOrClosed(t *testing.T) {
	for name, release := range map[string]func(stream watchStream, cancel func(), conn *grpc.ClientConn){
		"by reading": func(stream watchStream, _ func(), _ *grpc.ClientConn) {
			_, err := drain(stream)
			if _, ok := errors.AsType[*protocol.WatchTooSlowError](err); !ok {
				t.Errorf("Recv = %v, want WatchTooSlowError", err)
			}
		},
		"by cancelling": func(_ watchStream, cancel func(), _ *grpc.ClientConn) { cancel() },
		"by closing": func(_ watchStream, _ func(), conn *grpc.ClientConn) {
			_ = conn.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
				client, conn := n.client()
				stream, cancel := n.startWatch(client, &leasepb.WatchRequest{})
				synctest.Wait()
				n.applyEntry(largeChanges(1, 24)...)
				time.Sleep(20 * time.Second)
				if canceled := gauge(t, n.testNode, "leasenode_slow_watchers_total"); canceled != 0 {
					t.Errorf("%v watches were canceled too early", canceled)
				}
				time.Sleep(20 * time.Second)
				canceled := gauge(t, n.testNode, "leasenode_slow_watchers_total")
				left := gauge(t, n.testNode, "leasenode_watchers")
				pending := gauge(t, n.testNode, pendingBytes)
				isOneMessage := pending >= 90_000 && pending <= 110_000
				if canceled != 1 || left != 0 || !isOneMessage {
					t.Errorf("%v watches canceled, %v open, %v bytes pending, want 1, 0 and about 100000",
						canceled, left, pending)
				}
				release(stream, cancel, conn)
				synctest.Wait()
				if pending := gauge(t, n.testNode, pendingBytes); pending != 0 {
					t.Errorf("%v bytes are still counted, want 0", pending)
				}
			})
		})
	}
}

// Twenty unread watches use up the share of their connection, and so block the watch sameConn, which shares it. The
// node closes that connection after a second, so that sameConn can resume elsewhere. The watch otherConn, on another
// connection, is unaffected.
func TestWatchBudgetIsLimitedPerConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 8 << 20
		n := startWithSendBudget(t, budget)
		client, _ := n.client()
		for range 20 {
			n.startWatch(client, &leasepb.WatchRequest{Prefix: "k/"})
		}
		sameConn, _ := n.startWatch(client, &leasepb.WatchRequest{Prefix: "k/"})
		other, _ := n.client()
		otherConn, _ := n.startWatch(other, &leasepb.WatchRequest{Prefix: "k/"})
		recvUpdate(t, sameConn)
		recvUpdate(t, otherConn)
		synctest.Wait()
		n.applyEntry(largeChanges(1, 24)...)
		recvUpdate(t, otherConn)
		synctest.Wait()
		const share = budget / 8
		const extraForSmallMessages = share / 8
		if used := gauge(t, n.testNode, pendingBytes); used > share+extraForSmallMessages || used < share/2 {
			t.Errorf("one connection has %v bytes of %d, want a sixteenth to about an eighth", used, budget)
		}
		began := time.Now()
		_, err := drain(sameConn)
		if took := time.Since(began); took < time.Second || took > 2*time.Second {
			t.Errorf("the watch was blocked for %v: %v, want 1s to 2s", took, err)
		}
		n.applyEntry(largeChanges(2, 24)...)
		if u := recvUpdate(t, otherConn); len(u.Events) != 24 {
			t.Errorf("update = %+v, want 24 events", u)
		}
	})
}

// Large messages may use only 7/8 of the budget. Twenty unread watches of "k/" fill that part. The watches of the key
// "small" must still get their event without delay.
func TestWatchSmallMessagesBypassLargeOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 1 << 20
		n := startWithSendBudget(t, budget)
		var small []watchStream
		for range 20 {
			client, _ := n.client()
			n.startWatch(client, &leasepb.WatchRequest{Prefix: "k/"})
			client, _ = n.client()
			stream, _ := n.startWatch(client, &leasepb.WatchRequest{Key: "small"})
			recvUpdate(t, stream)
			small = append(small, stream)
		}
		synctest.Wait()
		n.applyEntry(largeChanges(1, 22)...) // nine such messages nearly fill 7/8 of the budget
		synctest.Wait()
		if used := gauge(t, n.testNode, pendingBytes); used < budget*5/8 || used > budget*7/8 {
			t.Errorf("large messages use %v of %d bytes, want 5/8 to 7/8", used, budget)
		}
		began := time.Now()
		n.applyEntry(grantChange("small", nil))
		for _, stream := range small {
			if u := recvUpdate(t, stream); len(u.Events) != 1 || time.Since(began) > 0 {
				t.Errorf("update after %v: %+v, want 1 event immediately", time.Since(began), u)
			}
		}
	})
}

// A watch with Sync begins with a listing of all records. Many clients leave theirs unread, which must not keep another
// client from reading its own.
func TestUnreadListingsStayWithinTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget, connections, records = 1 << 20, 10, 3000
		perConn := testsize.Pick(20, 8)
		n := startWithSendBudget(t, budget)
		var changes []eventlog.RecordChange
		for i := range records {
			changes = append(changes, grantChange(fmt.Sprintf("k/%05d", i), map[string]string{"addr": strings.Repeat("x", 100)}))
		}
		n.applyEntry(changes...)
		for range connections {
			client, _ := n.client()
			for range perConn {
				n.startWatch(client, &leasepb.WatchRequest{Sync: true})
			}
		}
		client, _ := n.client()
		stream, _ := n.startWatch(client, &leasepb.WatchRequest{Sync: true})
		began := time.Now()
		seen := 0
		for {
			u := recvUpdate(t, stream)
			if used := gauge(t, n.testNode, pendingBytes); used > budget {
				t.Errorf("%v bytes were pending, want at most %d", used, budget)
			}
			seen += len(u.Records)
			if u.Synced {
				break
			}
		}
		if took := time.Since(began); seen != records || took > 15*time.Second {
			t.Errorf("listed %d records after %v, want %d within 15s", seen, took, records)
		}
	})
}

// A listing needs all events since its first page. The client reads that page and pauses, while 6,000 events overflow
// an event log of 5,000. The listing must fail early, instead of first sending all 5,000 records.
func TestWatchListingFailsAfterCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{Events: 5000}, watch.Options{}, func(*fakeNode) {})
		var changes []eventlog.RecordChange
		for i := range 5000 {
			changes = append(changes, grantChange(fmt.Sprintf("k/%05d", i), map[string]string{"addr": strings.Repeat("x", 100)}))
		}
		n.applyEntry(changes...)
		client, _ := n.client()
		stream, _ := n.startWatch(client, &leasepb.WatchRequest{Sync: true})
		seen := len(recvUpdate(t, stream).Records)
		synctest.Wait()
		for i := range 6000 {
			n.applyEntry(grantChange(fmt.Sprintf("z/%05d", i), nil))
		}
		synctest.Wait()
		for {
			m, err := stream.Recv()
			if err != nil {
				break
			}
			seen += len(m.GetRecords())
		}
		if canceled := gauge(t, n.testNode, "leasenode_slow_watchers_total"); canceled != 1 || seen > 2000 {
			t.Errorf("%v watches were canceled, after %d records, want 1 after at most 2000", canceled, seen)
		}
	})
}

// Twenty watches block while they build their first message. The node builds 16 at a time, so 4 must wait.
func TestWatchEncodingIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		building := make(chan struct{}, 20)
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.afterList = func() { building <- struct{}{}; <-t.Context().Done() }
		})
		for range cap(building) {
			client, _ := n.client()
			n.startWatch(client, &leasepb.WatchRequest{Sync: true})
		}
		time.Sleep(time.Second)
		require.Len(t, building, 16)
		require.Equal(t, map[string]int{"watch_encoding": 4}, n.throttled(t))
	})
}
