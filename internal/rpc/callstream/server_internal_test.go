package callstream

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

// A call stream carries many calls over one gRPC stream. Each call has an ID, which its reply repeats. These tests
// drive the server's side without a network: c.receive delivers a call, which runs on a worker goroutine, and nextReply
// takes the next reply.

// handleTestCall gives three methods a fixed behavior. Renew returns immediately, Forget blocks until it is canceled,
// and Release fails with a message that is invalid UTF-8.
func handleTestCall(ctx context.Context, call *streampb.Call) (proto.Message, error) {
	switch call.GetMethod() {
	case streampb.Method_METHOD_RENEW:
		return &leasepb.Result{NowMs: 1}, nil
	case streampb.Method_METHOD_FORGET:
		<-ctx.Done()
		return nil, ctx.Err()
	default:
		return nil, status.Error(codes.Aborted, "\xff")
	}
}

// newTestCalls returns the server's state for a new stream, and the stream's context.
func newTestCalls(t *testing.T) (*serverCalls, context.Context) {
	ctx, cancel := context.WithCancel(t.Context())
	server := NewServer(Config{
		ClusterID: func() string { return "" },
		Handle:    handleTestCall,
		MaxCalls:  100,
		UnreadOf:  func(context.Context) Unread { return nil },
	})
	c := server.newCalls(ctx)
	t.Cleanup(func() { cancel(); c.stopWorkers() })
	return c, ctx
}

// nextReply returns the next reply, as if it had been sent.
func nextReply(c *serverCalls) *streampb.Reply {
	for {
		c.replies.mu.Lock()
		if len(c.replies.queue) > 0 {
			defer c.replies.mu.Unlock()
			reply := c.replies.queue[0]
			c.replies.queue = c.replies.queue[1:]
			<-c.replies.slots // the call no longer counts toward MaxCalls
			return reply
		}
		c.replies.mu.Unlock()
		<-c.replies.wake
	}
}

// Each ID is used for a call that returns immediately, and then for one that blocks until it is canceled. The
// cleanup after the first call must not remove the cancel function of the second, which has the same ID.
func TestIDIsReusableAfterReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // virtual time, so no call times out
		c, ctx := newTestCalls(t)
		for id := range uint64(3000) {
			c.receive(ctx, &streampb.Call{Id: id, Method: streampb.Method_METHOD_RENEW}, time.Now())
			if reply := nextReply(c); reply.GetId() != id || len(reply.GetResponse()) == 0 {
				t.Fatalf("reply = %v, want a response to call %d", reply, id)
			}
			c.receive(ctx, &streampb.Call{Id: id, Method: streampb.Method_METHOD_FORGET, TimeoutMs: 3_600_000}, time.Now())
			c.receive(ctx, &streampb.Call{Id: id, Cancel: true}, time.Now())
			var failed spb.Status
			if err := proto.Unmarshal(nextReply(c).GetStatus(), &failed); err != nil || codes.Code(failed.GetCode()) == codes.DeadlineExceeded {
				t.Fatalf("call %d was not cancelled: %v, %v", id, &failed, err)
			}
		}
		synctest.Wait()
		if n := c.idleWorkers.Load(); len(c.cancels) != 0 || len(c.replies.slots) != 0 || n > 3 {
			t.Errorf("leaked %d cancel functions and %d slots; %d workers are idle", len(c.cancels), len(c.replies.slots), n)
		}
	})
}

// A burst of 50 concurrent calls leaves 50 idle workers. When the stream then carries only one call per second, as for
// the renewals of a session, the surplus workers must exit.
func TestIdleWorkersExitAfterBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst = 50
		c, ctx := newTestCalls(t)
		for id := range uint64(burst) {
			c.receive(ctx, &streampb.Call{Id: id, Method: streampb.Method_METHOD_FORGET, TimeoutMs: 1}, time.Now())
		}
		time.Sleep(time.Millisecond)
		synctest.Wait()
		for range burst {
			nextReply(c)
		}
		if n := c.idleWorkers.Load(); n != burst {
			t.Errorf("%d workers are idle directly after the burst, want %d", n, burst)
		}
		for id := range uint64(burst) {
			time.Sleep(time.Second)
			c.receive(ctx, &streampb.Call{Id: id, Method: streampb.Method_METHOD_RENEW}, time.Now())
			synctest.Wait()
			nextReply(c)
		}
		if n := c.idleWorkers.Load(); n > 2 {
			t.Errorf("%d workers are idle after single calls, want at most 2", n)
		}
	})
}

// Protobuf cannot encode an error message that is invalid UTF-8. The server must repair the message, because a reply
// without a status would mean success.
func TestFailureStatusIsNeverEmpty(t *testing.T) {
	c, ctx := newTestCalls(t)
	c.receive(ctx, &streampb.Call{Id: 1, Method: streampb.Method_METHOD_RELEASE}, time.Now())
	reply := nextReply(c)
	var failed spb.Status
	if err := proto.Unmarshal(reply.GetStatus(), &failed); err != nil || codes.Code(failed.GetCode()) != codes.Aborted || failed.GetMessage() != "\uFFFD" {
		t.Errorf("reply = %v with status %v, %v, want Aborted with a replacement character", reply, &failed, err)
	}
}
