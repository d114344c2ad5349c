package callstream

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

// A stream carries many calls, in batches. s.add queues a call, s.takeBatch returns the next message to send, or nil,
// and s.abandon gives a call up. s.calls has the calls that still await a reply, whether they were sent or not.

// unconnectedStream returns a stream without a connection, so calls stay queued.
func unconnectedStream() *stream { return newStream(func(*stream, error) {}) }

func newPending() *pending {
	return &pending{message: streampb.Call{Request: make([]byte, 100)}, done: make(chan struct{})}
}

// While nothing can be sent, 10,000 calls time out behind one that is still waiting. They must not pile up in the
// queue, and must never be sent.
func TestAbandonedCallsLeaveTheQueue(t *testing.T) {
	s := unconnectedStream()
	defer s.cancel()
	live := newPending()
	s.add(live)
	for range 10_000 {
		call := newPending()
		s.add(call)
		s.abandon(call, context.DeadlineExceeded)
		<-call.done
	}
	if len(s.queue.calls) > 4 || len(s.calls) != 1 {
		t.Errorf("%d calls queued and %d in flight, want at most 4 and exactly 1", len(s.queue.calls), len(s.calls))
	}
	if m := s.takeBatch(); len(m.GetCalls()) != 1 || m.GetCalls()[0] != &live.message {
		t.Errorf("takeBatch() = %v, want only the live call", m)
	}
	if m := s.takeBatch(); m != nil || s.queue.withdrawn != 0 || len(s.queue.calls) != 0 {
		t.Errorf("takeBatch() = %v with %d queued and %d abandoned, want nil, 0 and 0",
			m, len(s.queue.calls), s.queue.withdrawn)
	}
}

// Abandoning a call that was already sent queues a cancellation. With more of those than one batch may have, each
// batch must stay within the server's limit, and none may be lost.
func TestCancellationsAreSplitIntoBatches(t *testing.T) {
	s := unconnectedStream()
	defer s.cancel()
	const n = 3 * MaxBatchCalls / 2
	var calls []*pending
	for range n {
		calls = append(calls, newPending())
		s.add(calls[len(calls)-1])
	}
	for s.takeBatch() != nil { // send all calls
	}
	for _, call := range calls {
		s.abandon(call, context.Canceled)
	}
	canceled := map[uint64]bool{}
	for m := s.takeBatch(); m != nil; m = s.takeBatch() {
		if len(m.GetCalls()) > MaxBatchCalls {
			t.Errorf("a batch has %d cancellations, want at most %d", len(m.GetCalls()), MaxBatchCalls)
		}
		for _, call := range m.GetCalls() {
			canceled[call.GetId()] = call.GetCancel()
		}
	}
	leaked := len(s.calls) + len(s.queue.cancels) + len(s.queue.calls)
	if len(canceled) != n || leaked != 0 {
		t.Errorf("sent %d of %d cancellations; %d, %d and %d entries leaked",
			len(canceled), n, len(s.calls), len(s.queue.cancels), len(s.queue.calls))
	}
}

func TestStreamClosesOnlyWhenIdle(t *testing.T) {
	s := unconnectedStream()
	defer s.cancel()
	call := newPending()
	s.add(call)
	s.takeBatch()
	for range 3 {
		if s.endIfIdle() {
			t.Error("the stream closed with a call in flight")
		}
	}
	s.receive([]*streampb.Reply{{Id: call.message.GetId()}})
	if !s.endIfIdle() || s.add(newPending()) {
		t.Error("the idle stream is still open, or accepts calls")
	}
}

// slowStream is a gRPC stream whose Recv outlasts its context: it returns only when the test also closes end.
type slowStream struct {
	streampb.CallStreamServiceClient
	grpc.BidiStreamingClient[streampb.CallBatch, streampb.ReplyBatch]
	ctx context.Context
	end chan struct{}
}

func (s *slowStream) Stream(ctx context.Context, _ ...grpc.CallOption) (grpc.BidiStreamingClient[streampb.CallBatch, streampb.ReplyBatch], error) {
	s.ctx = ctx
	return s, nil
}

func (s *slowStream) Context() context.Context { return s.ctx }

func (s *slowStream) Recv() (*streampb.ReplyBatch, error) {
	<-s.ctx.Done()
	<-s.end
	return nil, s.ctx.Err()
}

func TestCloseWaitsForStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		grpcConn, err := grpc.NewClient("passthrough:///n1", grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		conn := Over(grpcConn)
		s := unconnectedStream()
		slow := &slowStream{end: make(chan struct{})}
		conn.streams.Go(func() { s.run(slow) })
		synctest.Wait()
		s.cancel()
		closed := make(chan struct{})
		go func() { defer close(closed); _ = conn.Close() }()
		synctest.Wait()
		select {
		case <-closed:
			t.Error("Close returned before Recv did")
		default:
		}
		close(slow.end)
		<-closed
	})
}

func TestSmallCallsAreSplitIntoBatches(t *testing.T) {
	s := unconnectedStream()
	defer s.cancel()
	for range MaxBatchCalls + 1 {
		s.add(&pending{})
	}
	for _, want := range []int{MaxBatchCalls, 1, 0} {
		if got := len(s.takeBatch().GetCalls()); got != want {
			t.Errorf("a batch of %d calls, want %d", got, want)
		}
	}
}

func TestCallsOfMixedSizesAreSentOnceAndInOrder(t *testing.T) {
	s := unconnectedStream()
	defer s.cancel()
	sizes := []int{10, 40 << 10, 40 << 10, 1, 60 << 10, 500, 30 << 10, 0, 50 << 10, 2}
	for _, size := range sizes {
		s.add(&pending{message: streampb.Call{Request: make([]byte, size)}})
	}
	var sent []int
	batches := 0
	for batch := s.takeBatch(); batch != nil; batch = s.takeBatch() {
		batches++
		for _, call := range batch.GetCalls() {
			sent = append(sent, len(call.GetRequest()))
		}
	}
	require.Equal(t, sizes, sent)
	require.Equal(t, 3, batches)
}
