package api_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// A call stream carries many calls on one gRPC stream. n.leases uses one, while a client of n.public makes unary calls.
// Both must get the same response for each method and outcome, on the leader and through a follower.
func TestStreamCallMatchesUnaryCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		record := lease.Record{Key: "k", Owner: "o", Epoch: 3, LeaseUntil: protocol.InstantFromMillis(2_000_000), Attributes: map[string]string{"a": "b"}}
		leader.locked(func() { leader.records = []lease.Record{record} })
		for name, failure := range map[string]error{
			"done":      nil,
			"held":      &lease.HeldError{Record: record, Remaining: time.Second},
			"lost":      &lease.LostError{Record: record},
			"exhausted": &lease.ExhaustedError{Resource: "keys", Limit: 7, Key: "k"},
			"not done":  fmt.Errorf("later: %w", lease.ErrUnavailable),
			"unknown":   fmt.Errorf("lost: %w", lease.ErrOutcomeUnknown),
			"a bug":     errors.New("no code"),
		} {
			leader.locked(func() { leader.propose = nil })
			if failure != nil {
				leader.locked(func() {
					leader.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
						return []protocol.Outcome{{Err: failure}}, nil
					}
				})
			}
			for _, n := range []*testNode{leader, follower} {
				plain := leasepb.NewLeaseServiceClient(n.public)
				for method, call := range eachMethod() {
					got, gotErr := call(testContext(t), n.leases)
					want, wantErr := call(testContext(t), plain)
					if !proto.Equal(got, want) || !sameFailure(gotErr, wantErr) {
						t.Errorf("%s, %s at %s: stream returned\n%v %v\nunary returned\n%v %v",
							name, method, n.id, got, gotErr, want, wantErr)
					}
				}
			}
		}
	})
}

// sameFailure compares statuses by their decoded details, because map encoding is not deterministic.
func sameFailure(a, b error) bool {
	x := status.Convert(a)
	y := status.Convert(b)
	return x.Code() == y.Code() && x.Message() == y.Message() && slices.EqualFunc(x.Details(), y.Details(), func(a, b any) bool {
		return proto.Equal(a.(proto.Message), b.(proto.Message))
	})
}

// eachMethod returns a call for each method that call streams support, and an invalid one.
func eachMethod() map[string]func(context.Context, leasepb.LeaseServiceClient) (proto.Message, error) {
	key := "k"
	return map[string]func(context.Context, leasepb.LeaseServiceClient) (proto.Message, error){
		"acquire": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Acquire(ctx, &leasepb.AcquireRequest{Key: key, Owner: key, TtlMs: 1000})
		},
		"renew": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Renew(ctx, &leasepb.RenewRequest{Key: key, Owner: key, Epoch: 1, TtlMs: 1000})
		},
		"release": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Release(ctx, &leasepb.ReleaseRequest{Key: key, Owner: key, Epoch: 1})
		},
		"forget": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Forget(ctx, &leasepb.ForgetRequest{Key: key, Owner: key, Epoch: 1})
		},
		"get": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Get(ctx, &leasepb.GetRequest{Key: key})
		},
		"invalid": func(ctx context.Context, c leasepb.LeaseServiceClient) (proto.Message, error) {
			return c.Renew(ctx, &leasepb.RenewRequest{Key: key, Owner: key, TtlMs: 1000})
		},
	}
}

// openCallStream opens a stream to n that ends with the test.
func openCallStream(t *testing.T, n *testNode) streampb.CallStreamService_StreamClient {
	t.Helper()
	stream, err := streampb.NewCallStreamServiceClient(n.public).Stream(t.Context())
	require.NoError(t, err)
	return stream
}

func sendCalls(t *testing.T, stream streampb.CallStreamService_StreamClient, calls ...*streampb.Call) {
	t.Helper()
	require.NoError(t, stream.Send(&streampb.CallBatch{Calls: calls}))
}

// exchange sends calls and returns the reply to the first of them.
func exchange(t *testing.T, stream streampb.CallStreamService_StreamClient, calls ...*streampb.Call) *streampb.Reply {
	t.Helper()
	sendCalls(t, stream, calls...)
	for {
		replies, err := stream.Recv()
		require.NoError(t, err)
		for _, reply := range replies.GetReplies() {
			if reply.GetId() == calls[0].GetId() {
				return reply
			}
		}
	}
}

func wantReplyInvalid(t *testing.T, reply *streampb.Reply, field string) {
	t.Helper()
	var failed spb.Status
	require.NoError(t, proto.Unmarshal(reply.GetStatus(), &failed))
	wantInvalid(t, status.ErrorProto(&failed), field)
}

func encoded(t *testing.T, m proto.Message) []byte {
	t.Helper()
	data, err := proto.Marshal(m)
	require.NoError(t, err)
	return data
}

func encodedRenewal(t *testing.T) []byte {
	return encoded(t, &leasepb.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TtlMs: 1000})
}

// Five invalid calls each get an error: one that cannot be decoded, an unknown method, no method, an oversized
// request, and a waiting acquire. The same stream then serves calls with extreme timeouts, and ignores the
// cancellation of an unknown ID.
func TestCallStreamSurvivesInvalidCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		stream := openCallStream(t, n)
		wantRejected := func(field string, call *streampb.Call) {
			t.Helper()
			wantReplyInvalid(t, exchange(t, stream, call), field)
		}
		oversized := encoded(t, &leasepb.RenewRequest{Owner: strings.Repeat("k", 16<<10)})
		wantRejected("request", &streampb.Call{Id: 1, Method: streampb.Method_METHOD_RENEW, Request: []byte{0xff}})
		wantRejected("method", &streampb.Call{Id: 2, Method: 99})
		wantRejected("method", &streampb.Call{Id: 3})
		wantRejected("request", &streampb.Call{Id: 5, Method: streampb.Method_METHOD_RENEW, Request: oversized})
		wait := encoded(t, &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 1000, RequestId: "r", WaitMs: 100})
		wantRejected("wait", &streampb.Call{Id: 6, Method: streampb.Method_METHOD_ACQUIRE, Request: wait})
		if n := requestCount(t, n, "LeaseService/Acquire", "INVALID"); n != 1 {
			t.Errorf("rejections were counted %v times, want 1", n)
		}
		for _, ms := range []int64{0, -1, 1 << 62} {
			reply := exchange(t, stream, &streampb.Call{Id: 4, Method: streampb.Method_METHOD_RENEW, TimeoutMs: ms, Request: encodedRenewal(t)}, &streampb.Call{Id: 77, Cancel: true})
			if len(reply.GetStatus()) > 0 || len(reply.GetResponse()) == 0 {
				t.Errorf("Renew with a timeout of %d ms = %v, want success", ms, reply)
			}
		}
	})
}

// proposalGate blocks proposals until their contexts are done or the test releases them.
type proposalGate struct {
	begun, ended chan struct{}        // get a value for each proposal, so their lengths are counts
	unblock      chan struct{}        // a send releases one proposal, and closing it releases all
	left         func() time.Duration // the time that the latest proposal had until its deadline
}

// blockProposals makes all proposals of n wait at the returned gate.
func blockProposals(n *testNode) *proposalGate {
	gate := &proposalGate{begun: make(chan struct{}, 5000), ended: make(chan struct{}, 5000), unblock: make(chan struct{})}
	var mu sync.Mutex
	var left time.Duration
	gate.left = func() time.Duration { mu.Lock(); defer mu.Unlock(); return left }
	n.locked(func() {
		n.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
			deadline, _ := ctx.Deadline()
			mu.Lock()
			left = time.Until(deadline)
			mu.Unlock()
			gate.begun <- struct{}{}
			defer func() { gate.ended <- struct{}{} }()
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-gate.unblock:
				return make([]protocol.Outcome, len(ms)), nil
			}
		}
	})
	return gate
}

// await receives n values from a channel, or fails the test.
func await(t *testing.T, what string, from <-chan struct{}, n int) {
	t.Helper()
	for i := range n {
		select {
		case <-from:
		case <-testContext(t).Done():
			t.Fatalf("%s: timed out after %d calls, want %d", what, i, n)
		}
	}
}

// The node runs in virtual time, so deadlines are exact. Call 1 has its own timeout. Call 2 gets the default of 30 s,
// and must end only on a cancellation with its own ID.
func TestCallStreamHonorsTimeoutAndCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
		gate := blockProposals(n.testNode)
		_, n.public = n.client()
		stream := openCallStream(t, n.testNode)
		send := func(call *streampb.Call) {
			require.NoError(t, stream.Send(&streampb.CallBatch{Calls: []*streampb.Call{call}}))
		}
		send(&streampb.Call{Id: 1, Method: streampb.Method_METHOD_RENEW, TimeoutMs: 20, Request: encodedRenewal(t)})
		await(t, "begun", gate.begun, 1)
		if left := gate.left(); left != 20*time.Millisecond {
			t.Errorf("timeout of 20 ms: handler deadline is in %v, want 20ms", left)
		}
		await(t, "timed out", gate.ended, 1)
		send(&streampb.Call{Id: 2, Method: streampb.Method_METHOD_RENEW, Request: encodedRenewal(t)})
		await(t, "begun", gate.begun, 1)
		if left := gate.left(); left != 30*time.Second {
			t.Errorf("no timeout: handler deadline is in %v, want 30s", left)
		}
		send(&streampb.Call{Id: 3, Cancel: true})
		synctest.Wait()
		if len(gate.ended) > 0 {
			t.Fatal("ended by the cancellation of another call")
		}
		send(&streampb.Call{Id: 2, Cancel: true})
		await(t, "canceled", gate.ended, 1)
	})
}

// Calls beyond the limit wait until replies are sent.
func TestCallStreamLimitsConcurrentCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, more = 1000, 300
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(*fakeNode) {})
		gate := blockProposals(n.testNode)
		_, n.public = n.client()
		stream := openCallStream(t, n.testNode)
		for id := range limit + more {
			sendCalls(t, stream, &streampb.Call{
				Id:      uint64(id + 1),
				Method:  streampb.Method_METHOD_RENEW,
				Request: encodedRenewal(t),
			})
		}
		synctest.Wait()
		if begun := len(gate.begun); begun != limit {
			t.Errorf("%d calls are in flight, want %d", begun, limit)
		}
		close(gate.unblock)
		for got := 0; got < limit+more; {
			replies, err := stream.Recv()
			require.NoError(t, err)
			got += len(replies.GetReplies())
		}
	})
}

// Replies count as unread until they are written or the client disconnects.
func TestCallStreamCountsUnreadReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls, value = 500, 4000
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, Attributes: map[string]string{"a": strings.Repeat("x", value)}}}
		})
		request, err := proto.Marshal(&leasepb.GetRequest{Key: "k"})
		require.NoError(t, err)
		for _, reads := range []bool{true, false} {
			_, conn := n.client()
			n.public = conn
			stream := openCallStream(t, n.testNode)
			for id := range calls {
				sendCalls(t, stream, &streampb.Call{Id: uint64(id + 1), Method: streampb.Method_METHOD_GET, Request: request})
			}
			synctest.Wait()
			if used := gauge(t, n.testNode, unreadBytes); used < calls*value/2 || used > calls*value*2 {
				t.Errorf("%d replies of %d bytes count as %.0f bytes, want their size within a factor of 2",
					calls, value, used)
			}
			for got := 0; reads && got < calls; {
				replies, err := stream.Recv()
				require.NoError(t, err)
				got += len(replies.GetReplies())
			}
			if !reads {
				_ = conn.Close()
			}
			synctest.Wait()
			if used := gauge(t, n.testNode, unreadBytes); used != 0 {
				t.Errorf("client reads: %v: %.0f bytes are still counted, want 0", reads, used)
			}
		}
	})
}

func TestCallStreamDisconnectCancelsCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		gate := blockProposals(n)
		ctx, cancel := context.WithCancel(t.Context())
		stream, err := streampb.NewCallStreamServiceClient(n.public).Stream(ctx)
		require.NoError(t, err)
		sendCalls(t, stream, &streampb.Call{Id: 1, Method: streampb.Method_METHOD_RENEW, Request: encodedRenewal(t)})
		await(t, "begun", gate.begun, 1)
		cancel()
		await(t, "ended", gate.ended, 1)
	})
}

// A connection may have eight call streams. The ninth is rejected, and closing one makes room for another.
func TestCallStreamsPerConnectionAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		call := &streampb.Call{Id: 1, Method: streampb.Method_METHOD_RENEW, Request: encodedRenewal(t)}
		var open []streampb.CallStreamService_StreamClient
		const maxStreams = 8
		for range maxStreams {
			open = append(open, openCallStream(t, n))
			exchange(t, open[len(open)-1], call)
		}
		_, err := openCallStream(t, n).Recv()
		if _, ok := errors.AsType[*lease.ExhaustedError](wire.FromCall(err, wire.Reads)); !ok {
			t.Errorf("ninth stream: got %v, want a rejection", err)
		}
		require.NoError(t, open[0].CloseSend())
		if _, err := open[0].Recv(); !errors.Is(err, io.EOF) {
			t.Errorf("Recv after CloseSend = %v, want EOF", err)
		}
		exchange(t, openCallStream(t, n), call)
	})
}
