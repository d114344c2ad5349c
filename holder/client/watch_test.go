package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A watch is a stream of updates, whose position says where a new stream can resume. With Sync, it begins with a
// listing of the current records. A node keeps only recent events, and rejects an older position as "compacted". These
// tests script the streams of fake nodes, and check what the client makes of them.

// watchNode is a fake node that handles watches with serve. If serve returns nil, the stream stays
// open.
type watchNode struct {
	leasepb.UnimplementedLeaseServiceServer
	addr     string
	mu       sync.Mutex
	requests []lease.WatchRequest
	serve    watchHandler
}

type watchHandler func(req lease.WatchRequest, send func(lease.WatchUpdate)) error

func (n *watchNode) Watch(p *leasepb.WatchRequest, stream grpc.ServerStreamingServer[leasepb.WatchResponse]) error {
	req, err := wire.WatchFromProto(p)
	if err == nil {
		n.mu.Lock()
		n.requests = append(n.requests, req)
		n.mu.Unlock()
		err = n.serve(req, func(u lease.WatchUpdate) { _ = stream.Send(wire.UpdateToProto(u)) })
	}
	if err == nil {
		<-stream.Context().Done()
		return stream.Context().Err()
	}
	return wire.StatusOf(err, wire.Leader{}).Err()
}

// startWatchNodes runs one node for each serve function, and returns a client of them all.
func startWatchNodes(t *testing.T, serve ...watchHandler) ([]*watchNode, *client.Client) {
	t.Helper()
	var nodes []*watchNode
	var endpoints []string
	for _, s := range serve {
		l, addr := listen(t)
		n := &watchNode{addr: addr, serve: s}
		server := grpc.NewServer(grpc.WaitForHandlers(true))
		leasepb.RegisterLeaseServiceServer(server, n)
		served := make(chan struct{})
		go func() {
			defer close(served)
			_ = server.Serve(l)
		}()
		t.Cleanup(func() {
			server.Stop()
			<-served
		})
		nodes = append(nodes, n)
		endpoints = append(endpoints, n.addr)
	}
	client, err := client.Dial(endpoints, rarelyHedge(), inMemory())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return nodes, client
}

func watchContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}

func positionAt(index uint64) lease.Position { return lease.Position{ClusterID: "c", Index: index} }

// eventAt returns an event for the key "k". index is both its log index and its time, and until is when the
// lease expires. Both times are in milliseconds.
func eventAt(index uint64, kind lease.EventKind, owner string, epoch uint64, until int64) lease.Event {
	return lease.Event{
		Kind:   kind,
		Index:  index,
		At:     protocol.InstantFromMillis(int64(index)),
		Record: lease.Record{Key: "k", Owner: owner, Epoch: epoch, LeaseUntil: protocol.InstantFromMillis(until)},
	}
}

// randomUpdates splits the events of log that follow a position into updates of random size. Events with the same
// index form one log entry. Only an update that completes an entry can have a position, and the last always has one.
func randomUpdates(log []lease.Event, after lease.Position) (updates []lease.WatchUpdate) {
	var next lease.WatchUpdate
	for i, e := range log {
		if e.Index <= after.Index {
			continue
		}
		next.Events = append(next.Events, e)

		isLast := i == len(log)-1
		endsEntry := isLast || log[i+1].Index != e.Index
		hasPosition := (endsEntry && rand.N(2) == 0) || isLast
		if hasPosition {
			next.Position = positionAt(e.Index)
		}
		if hasPosition || rand.N(3) == 0 {
			updates = append(updates, next)
			next = lease.WatchUpdate{}
		}
	}
	return updates
}

// serveUnreliably streams log from the requested position, and fails after a random number of updates.
func serveUnreliably(log []lease.Event) watchHandler {
	failures := []error{lease.ErrUnavailable, &protocol.WatchTooSlowError{}, errors.New("a bug"), context.Canceled}
	return func(req lease.WatchRequest, send func(lease.WatchUpdate)) error {
		failAfter := 1 + rand.N(12)
		send(lease.WatchUpdate{Position: req.After})
		for sent, u := range randomUpdates(log, req.After) {
			if sent == failAfter {
				return failures[rand.N(len(failures))]
			}
			send(u)
		}
		return nil
	}
}

// Three nodes serve one log, and fail their streams at random points, including within an entry.
func TestWatchHasNoGapsOrDuplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log []lease.Event
		for index := uint64(1); index <= 60; index++ {
			for range rand.N(6) {
				log = append(log, eventAt(index, lease.Acquired, fmt.Sprint(len(log)), uint64(len(log)+1), 1_000_000))
			}
		}
		serve := serveUnreliably(log)
		for range 5 {
			_, client := startWatchNodes(t, serve, serve, serve)
			var got []lease.Event
			for u, err := range client.Watch(watchContext(t), lease.WatchRequest{After: positionAt(0)}) {
				require.NoError(t, err)
				got = append(got, u.Events...)
				if n := len(got); n > 0 && u.Position.Index > 0 && u.Position.Index < got[n-1].Index {
					t.Fatalf("position %v is behind the delivered event %+v", u.Position, got[n-1])
				}
				if u.Position.Index == log[len(log)-1].Index {
					break
				}
			}
			if !reflect.DeepEqual(got, log) {
				t.Fatalf("%d events, want %d", len(got), len(log))
			}
		}
	})
}

// A watch resumes at position 5. If one of three nodes still has those events, the client must find it. If none has
// them, the watch fails, unless Sync allows it to start over with a listing.
func TestWatchTriesAllNodesBeforeReportingCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		compacted := func(req lease.WatchRequest, send func(lease.WatchUpdate)) error {
			if req.Sync {
				send(lease.WatchUpdate{Records: []lease.Record{{Key: "k", Epoch: 7}}})
				send(lease.WatchUpdate{Synced: true, Position: positionAt(90)})
				return nil
			}
			return &lease.CompactedError{After: req.After, Oldest: positionAt(80)}
		}
		retained := func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{Position: positionAt(50)})
			return nil
		}
		firstUpdate := func(client *client.Client, req lease.WatchRequest) (u lease.WatchUpdate, err error) {
			for u, err = range client.Watch(watchContext(t), req) {
				if !u.Reset {
					return u, err
				}
			}
			return u, err
		}
		_, client := startWatchNodes(t, compacted, retained, compacted)
		for range 5 {
			u, err := firstUpdate(client, lease.WatchRequest{After: positionAt(5)})
			if err != nil || u.Position != positionAt(50) {
				t.Fatalf("Watch = %+v, %v, want position 50", u, err)
			}
		}
		_, client = startWatchNodes(t, compacted, compacted, compacted)
		_, err := firstUpdate(client, lease.WatchRequest{After: positionAt(5)})
		want := &lease.CompactedError{After: positionAt(5), Oldest: positionAt(80)}
		if !reflect.DeepEqual(err, error(want)) {
			t.Errorf("Watch = %v, want %v", err, want)
		}
		u, err := firstUpdate(client, lease.WatchRequest{After: positionAt(5), Sync: true})
		if err != nil || !u.Synced || u.Position != positionAt(90) {
			t.Errorf("Watch with Sync = %+v, %v, want synced at position 90", u, err)
		}
	})
}

func TestWatchTerminalErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, client := startWatchNodes(t, func(lease.WatchRequest, func(lease.WatchUpdate)) error {
			return &lease.InvalidError{Field: "after"}
		})

		// The node rejects the first request, which is not retried. The client rejects the others itself.
		for _, req := range []lease.WatchRequest{{}, {Key: "\x00"}, {Key: "k", Prefix: "k"}} {
			if err := lastErrorOf(client.Watch(watchContext(t), req)); lease.CodeOf(err) != lease.CodeInvalid {
				t.Errorf("Watch(%+v) = %v, want INVALID", req, err)
			}
		}
		if len(nodes[0].requests) != 1 {
			t.Errorf("requests = %v, want 1", nodes[0].requests)
		}

		// An unavailable node is retried until the context ends, or the client is closed.
		nodes[0].serve = func(lease.WatchRequest, func(lease.WatchUpdate)) error { return lease.ErrUnavailable }
		ctx, cancel := context.WithCancelCause(watchContext(t))
		stopped := errors.New("stopped")
		time.AfterFunc(50*time.Millisecond, func() { cancel(stopped) })
		err := lastErrorOf(client.Watch(ctx, lease.WatchRequest{}))
		if !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, stopped) {
			t.Errorf("canceled Watch = %v, want ErrUnavailable and the cause", err)
		}
		time.AfterFunc(50*time.Millisecond, func() { _ = client.Close() })
		if err := lastErrorOf(client.Watch(watchContext(t), lease.WatchRequest{})); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Watch after Close = %v, want ErrUnavailable", err)
		}
	})
}

// countdownContext is canceled right after a given number of calls to Err.
type countdownContext struct {
	context.Context
	end    func()
	checks atomic.Int32 // remaining calls; unlimited unless positive
}

func (c *countdownContext) Err() error {
	err := c.Context.Err()
	if c.checks.Add(-1) == 0 {
		c.end()
	}
	return err
}

// The node knows the watch's deadline, and may close the stream just before it. The client must then report only the
// deadline, and not an unavailable cluster.
//
// The client can notice the deadline at several places. To cover them all, the context ends at the client's nth call to
// ctx.Err after the first update, for each n.
func TestWatchStreamClosedAtDeadlineIsNotFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := startWatchNodes(t, func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{Position: positionAt(5)})
			return lease.ErrUnavailable
		})
		for n := int32(1); n <= 10; n++ {
			parent, cancel := context.WithCancelCause(watchContext(t))
			ctx := &countdownContext{Context: parent, end: func() { cancel(context.DeadlineExceeded) }}
			startCountdown := sync.OnceFunc(func() { ctx.checks.Store(n) })
			var last error
			for _, last = range client.Watch(ctx, lease.WatchRequest{}) {
				startCountdown()
			}
			if !errors.Is(last, context.DeadlineExceeded) || errors.Is(last, lease.ErrUnavailable) {
				t.Errorf("Watch canceled after %d checks = %v, want only DeadlineExceeded", n, last)
			}
		}
	})
}

func TestWatchFailsOverFromSilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := func(lease.WatchRequest, func(lease.WatchUpdate)) error { return nil }
		responsive := func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{Position: positionAt(5)})
			return nil
		}
		_, client := startWatchNodes(t, silent, responsive)
		for range 2 { // a watch may start at either node
			for u, err := range client.Watch(watchContext(t), lease.WatchRequest{}) {
				if err != nil || u.Position != positionAt(5) {
					t.Fatalf("Watch = %+v, %v, want position 5", u, err)
				}
				break
			}
		}
	})
}

func TestManyWatchesAllStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, client := startWatchNodes(t, func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{Position: positionAt(5)})
			return nil
		})
		ctx, stop := context.WithCancel(watchContext(t))
		const count = 1200
		var watches sync.WaitGroup
		begun := make(chan struct{}, count)
		for range count {
			watches.Go(func() {
				for _, err := range client.Watch(ctx, lease.WatchRequest{}) {
					if err == nil {
						begun <- struct{}{}
					}
				}
			})
		}
		for range count {
			select {
			case <-begun:
			case <-ctx.Done():
				t.Fatal("not all watches started")
			}
		}
		stop()
		watches.Wait()
	})
}

// The node plays a script of streams. Every attempt to resume is rejected as compacted, which forces a new listing:
//
//	stream 1     the key is free, and then goes to a and to b
//	stream 2     an attempt to resume
//	stream 3     an interrupted listing, which must yield nothing
//	stream 4     a listing in which b still has the key, which must yield nothing
//	stream 5     an attempt to resume
//	stream 6     a listing with c, who then releases the key
func TestObserveReportsEachOwnerOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := protocol.InstantFromMillis
		stream := 0
		serve := func(req lease.WatchRequest, send func(lease.WatchUpdate)) error {
			stream++
			switch {
			case stream == 1:
				send(lease.WatchUpdate{Synced: true, Position: positionAt(1), Now: at(1)})
				send(lease.WatchUpdate{
					Events: []lease.Event{
						eventAt(2, lease.Acquired, "a", 1, 100),
						eventAt(3, lease.Renewed, "a", 1, 200),
						eventAt(4, lease.Forgotten, "a", 1, 200),
					},
					Position: positionAt(4),
				})
				send(lease.WatchUpdate{
					Events: []lease.Event{
						eventAt(201, lease.Expired, "a", 1, 200),
						eventAt(201, lease.Acquired, "b", 2, 300),
					},
					Position: positionAt(201),
				})
				return lease.ErrUnavailable
			case !req.Sync: // an attempt to resume
				return &lease.CompactedError{After: req.After, Oldest: positionAt(400)}
			case stream == 3: // the listing is interrupted
				send(lease.WatchUpdate{Records: []lease.Record{{Key: "k", Owner: "void", Epoch: 9, LeaseUntil: at(1000)}}})
				return lease.ErrUnavailable
			case stream == 4: // nothing has changed
				send(lease.WatchUpdate{
					Records:  []lease.Record{{Key: "k", Owner: "b", Epoch: 2, LeaseUntil: at(500)}},
					Synced:   true,
					Position: positionAt(401),
					Now:      at(401),
				})
				return lease.ErrUnavailable
			default:
				send(lease.WatchUpdate{
					Records:  []lease.Record{{Key: "k", Owner: "c", Epoch: 4, LeaseUntil: at(900)}},
					Synced:   true,
					Position: positionAt(801),
					Now:      at(801),
				})
				send(lease.WatchUpdate{
					Events:   []lease.Event{eventAt(850, lease.Released, "c", 4, 850)},
					Position: positionAt(850),
				})
				return nil
			}
		}
		_, client := startWatchNodes(t, serve)
		var got []string
		for result, err := range client.Observe(watchContext(t), "k") {
			require.NoError(t, err)
			got = append(got, fmt.Sprintf("%s %d %v", result.Record.Owner, result.Record.Epoch, result.Remaining))
			if result.Record.Owner == "c" && result.Remaining == 0 {
				break
			}
		}
		// Each value is "owner epoch remaining".
		want := []string{
			" 0 0s",    // the key has never had an owner
			"a 1 98ms", // acquired at 2 ms, until 100 ms
			"a 1 0s",   // expired
			"b 2 99ms", // acquired at 201 ms, until 300 ms
			"c 4 99ms", // listed at 801 ms, until 900 ms
			"c 4 0s",   // released
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("Observe = %q, want %q", got, want)
		}
		for _, err := range client.Observe(watchContext(t), "") {
			if lease.CodeOf(err) != lease.CodeInvalid {
				t.Errorf("Observe with an empty key = %v, want INVALID", err)
			}
		}
	})
}

// The event of a renewal has no attributes, so Observe must repeat those of the grant. The address "x" of owner a must
// survive a's renewal, but must not pass to the next owner, b.
func TestRenewalsKeepTheAttributesOfTheirEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := startWatchNodes(t, func(_ lease.WatchRequest, send func(lease.WatchUpdate)) error {
			send(lease.WatchUpdate{
				Records: []lease.Record{{Key: "k", Owner: "a", Epoch: 1, Attributes: map[string]string{"addr": "x"}}},
			})
			send(lease.WatchUpdate{Synced: true, Position: positionAt(1)})
			send(lease.WatchUpdate{Position: positionAt(4), Events: []lease.Event{
				eventAt(2, lease.Renewed, "a", 1, 200),
				eventAt(3, lease.Acquired, "b", 2, 300),
				eventAt(4, lease.Renewed, "b", 2, 400),
			}})
			return nil
		})
		want := []string{"x", "x", "", ""}
		for result, err := range c.Observe(watchContext(t), "k", client.WithRenewals()) {
			if err != nil || result.Record.Attributes["addr"] != want[0] {
				t.Fatalf("Observe = %+v, %v, want the address %q", result, err, want[0])
			}
			want = want[1:]
			if len(want) == 0 {
				break
			}
		}
	})
}
