package api_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// A watch delivers events, and positions: points in the log after which another watch can resume. startInBubble runs a
// fake node n, the leader by default, in virtual time. n.applyEntry(grantChange(key, nil)) appends a log entry that
// grants key, and position(i) is the position after entry i.

// The protocol guarantees a message at least every 5 s, and an error after 4 to 8 s without a leader.
//
// A watch checks for a leader every 4 s, and ends if two checks in a row find none. offset shifts the outages relative
// to those checks.
func TestWatchEndsWithoutALeader(t *testing.T) {
	for offset := time.Duration(0); offset < 4*time.Second; offset += 700 * time.Millisecond {
		t.Run(offset.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
				client, _ := n.client()
				stream, _ := n.startWatch(client, &leasepb.WatchRequest{})

				// Read the watch in the background, and report when it ends.
				ended := make(chan time.Time, 1)
				go func() {
					last := time.Now()
					for {
						_, err := stream.Recv()
						if silent := time.Since(last); silent > 5*time.Second {
							t.Errorf("watch was silent for %v, want at most 5s", silent)
						}
						last = time.Now()
						if err != nil {
							if err := wire.FromCall(err, wire.Reads); !errors.Is(err, lease.ErrUnavailable) {
								t.Errorf("watch ended with %v, want ErrUnavailable", err)
							}
							ended <- last
							return
						}
					}
				}()
				setLeading := func(isLeader bool) {
					n.locked(func() {
						n.leads = isLeader
						n.leader = api.Leader{}
						if isLeader {
							n.leader = api.Leader{ID: "n1"}
						}
					})
				}
				// The watch survives two short outages, with events in between.
				const shortOutage = 3900 * time.Millisecond // only one check can fall into it
				time.Sleep(3*time.Second + offset/2)
				setLeading(false)
				time.Sleep(shortOutage)
				setLeading(true)
				for i := range 20 {
					n.applyEntry(grantChange(fmt.Sprint(i), nil))
					time.Sleep(900 * time.Millisecond)
				}
				setLeading(false)
				time.Sleep(shortOutage)
				setLeading(true)
				time.Sleep(6*time.Second + offset)
				select {
				case <-ended:
					t.Fatal("watch ended although the node has a leader")
				default:
				}

				// A lasting outage ends the watch.
				setLeading(false)
				lost := time.Now()
				if took := (<-ended).Sub(lost); took < 4*time.Second || took > 8*time.Second {
					t.Errorf("watch ended %v after the leader was lost, want 4s to 8s", took)
				}
			})
		})
	}
}

// A node without a leader or new events must not appear healthy to a resuming client.
func TestWatchResumedWithoutLeaderSendsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
		n.applyEntry(grantChange("k", nil))
		synctest.Wait()
		n.locked(func() { n.leads, n.leader = false, api.Leader{} })
		client, _ := n.client()
		began := time.Now()
		stream, _ := n.startWatch(client, &leasepb.WatchRequest{After: position(1).String()})
		if m, err := stream.Recv(); err == nil || !errors.Is(wire.FromCall(err, wire.Reads), lease.ErrUnavailable) {
			t.Errorf("Recv = %v, %v, want ErrUnavailable", m, err)
		}
		if took := time.Since(began); took < 4*time.Second || took > 8*time.Second {
			t.Errorf("watch ended after %v, want 4s to 8s", took)
		}
		late, _ := n.startWatch(client, &leasepb.WatchRequest{After: position(1).String()})
		n.locked(func() { n.leads, n.leader = true, api.Leader{ID: "n1"} })
		if u := recvUpdate(t, late); u.Position != position(1) {
			t.Errorf("update with a leader: %+v, want position 1", u)
		}
	})
}

func TestWatchEndsWhenItsPermissionIsRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: worker, sha256: %x}]
rules: [{identities: [worker], permissions: [read], keys: [k]}]`, sha256.Sum256([]byte("secret"))))
		require.NoError(t, err)
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.access = access.NewControl(policy)
		})
		client, _ := n.client()
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer secret")
		stream, err := client.Watch(ctx, &leasepb.WatchRequest{Key: "k"})
		require.NoError(t, err)
		recvUpdate(t, stream)

		n.access.Replace(&access.Policy{})
		synctest.Wait()
		n.applyEntry(grantChange("k", nil))
		wantCode(t, errOf(stream.Recv()), wire.Reads, lease.CodeUnavailable) // the client may have a newer token

		stream, err = client.Watch(ctx, &leasepb.WatchRequest{Key: "k"})
		require.NoError(t, err)
		wantCode(t, errOf(stream.Recv()), wire.Reads, lease.CodeUnauthenticated)
	})
}

// slowLeader is a leader that responds to a query for its index only when the test sends that index to results.
type slowLeader struct {
	grpc.ClientConnInterface
	results chan uint64
}

func (l slowLeader) Invoke(ctx context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	select {
	case index := <-l.results:
		state := reply.(*peerpb.StateResponse)
		state.Id = "n1"
		state.Role = string(api.RoleLeader)
		state.Healthy = true
		state.AppliedIndex = index
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// On a follower, a new watch queries the leader for the index at which to start. Three more watches arrive while the
// first one's query is open. One is canceled, and must end immediately. The other two must share one new query, so two
// responses are enough for all.
func TestWatchCanBeCanceledDuringLeaderQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := make(chan uint64)
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.id = "n2"
			f.leads = false
			f.peers["n1"] = slowLeader{results: results}
		})
		client, _ := n.client()
		startWatch := func() (watchStream, context.CancelFunc) {
			stream, cancel := n.startWatch(client, &leasepb.WatchRequest{})
			synctest.Wait()
			return stream, cancel
		}
		querying, _ := startWatch()
		_, cancelWatch := startWatch()
		var waiting []watchStream
		for range 2 {
			stream, _ := startWatch()
			waiting = append(waiting, stream)
		}
		cancelWatch()
		synctest.Wait()
		if left := gauge(t, n.testNode, "leasenode_watchers"); left != 3 {
			t.Errorf("%v watches are open during the query, want 3", left)
		}
		results <- 0
		recvUpdate(t, querying)
		results <- 0
		for _, stream := range waiting {
			recvUpdate(t, stream)
		}
	})
}

// Entry 2 has too many events for one message, and only its last message has a position. If the stream breaks before
// that, the client needs an earlier position from which to resume. So the first message must be position 1 alone, even
// if entry 2 is applied just as the watch starts.
func TestWatchSendsPositionBeforeEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events = 25_000
		var changes []eventlog.RecordChange
		for i := range events {
			changes = append(changes, grantChange(fmt.Sprintf("%05d", i), nil))
		}
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
		n.applyEntry(grantChange("before", nil))
		synctest.Wait()
		// Set a trap: the next call of n.Leader applies entry 2. A watch calls Leader before each periodic progress
		// message. So if it wrongly relied on such a message for its first position, it would send the events first.
		n.locked(func() {
			n.onLeader = func() {
				n.applyEntry(changes...)
				if err := n.eventLog.Await(t.Context(), 2); err != nil {
					t.Error(err)
				}
			}
		})
		client, _ := n.client()
		stream, cancel := n.startWatch(client, &leasepb.WatchRequest{})
		began := time.Now()
		first := recvUpdate(t, stream)
		if first.Position != position(1) || len(first.Events) > 0 || time.Since(began) > 0 {
			t.Fatalf("the first message is at %v and has %d events, after %v, want only position 1, immediately",
				first.Position, len(first.Events), time.Since(began))
		}
		n.Leader() // applies the entry
		if part := recvUpdate(t, stream); part.Position != (lease.Position{}) || len(part.Events) == 0 || len(part.Events) == events {
			t.Fatalf("the second message is at %v and has %d events, want part of the entry and no position",
				part.Position, len(part.Events))
		}

		// Break the stream in the middle of the entry. A watch that resumes at position 1 must get all its events.
		cancel()
		resumed, _ := n.startWatch(client, &leasepb.WatchRequest{After: first.Position.String()})
		for seen := 0; ; {
			u := recvUpdate(t, resumed)
			for _, e := range u.Events {
				if want := changes[seen].After.Key; e.Record.Key != want {
					t.Fatalf("event %d has key %q, want %q", seen, e.Record.Key, want)
				}
				seen++
			}
			if u.Position == (lease.Position{}) {
				continue
			}
			if seen != events || u.Position != position(2) {
				t.Errorf("received %d events up to %v, want %d up to position 2", seen, u.Position, events)
			}
			return
		}
	})
}

func TestWatchSendsPositionFirstUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatched(t, eventlog.Limits{}, watch.Options{})
		stop := make(chan struct{})
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			for {
				select {
				case <-stop:
					return
				default:
					if err := n.eventLog.Await(t.Context(), n.applyEntry(grantChange("k", nil))); err != nil {
						return
					}
				}
			}
		}()
		defer func() { close(stop); <-stopped }()
		for range 30 {
			stream, cancel := n.watchFor(t, &leasepb.WatchRequest{})
			first := recvUpdate(t, stream)
			if first.Position == (lease.Position{}) || len(first.Events) > 0 {
				t.Fatalf("the first message is at %v and has %d events, want only a position",
					first.Position, len(first.Events))
			}
			if next := recvUpdate(t, stream); len(next.Events) == 0 || next.Events[0].Index != first.Position.Index+1 {
				t.Fatalf("update after %v = %+v, want events at the next index", first.Position, next)
			}
			cancel()
		}
	})
}
