package callstream

import (
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxBatchBytes is the size at which a batch is full.
	maxBatchBytes = 64 << 10
	// MaxBatchCalls limits the calls in one message, including cancellations.
	MaxBatchCalls = 1000
	// StreamsResource is exhausted if a server rejects a stream because its connection has too many, as
	// when a proxy shares one between clients.
	StreamsResource = "call streams on one connection"
	// idleTime is how long a stream without calls is kept. A client that calls rarely should not
	// cost the server a stream with its goroutines, but a session with a TTL of up to 15 s should not
	// cost it a new stream for each renewal.
	idleTime = 5 * time.Second
	// probeInterval is the time between empty messages, until the first reply. Proxies such as Traefik
	// withhold the status of a rejected stream, and even its headers, until the client sends again.
	probeInterval = 200 * time.Millisecond
	// endTime is how long the client waits for the server to end a closed stream.
	endTime = 10 * time.Second
)

// errIdle ends a stream that is not used.
var errIdle = errors.New("the stream is idle")

// stream is one call stream. It accepts calls until it ends.
type stream struct {
	ctx    context.Context
	cancel context.CancelFunc
	// onEnd is called when the stream accepts no more calls, with the reason.
	onEnd func(*stream, error)
	// wake has a token when there is something to send.
	wake chan struct{}
	// retrying, retried and retryErr describe the first call of [stream.retryUnauthenticated].
	retrying atomic.Bool
	retried  chan struct{}
	retryErr error

	mu        sync.Mutex
	ended     bool
	last      uint64              // the id of the last call
	calls     map[uint64]*pending // awaiting a reply, by ID
	queue     []*pending          // not sent yet; may have abandoned calls
	abandoned int                 // abandoned calls in queue; at most half of it, or a few
	cancels   []uint64            // IDs of sent calls that were canceled
	used      bool                // since the last check for idleness
	replied   bool                // the server has call streams, since it has sent something
}

func newStream(leave func(*stream, error)) *stream {
	ctx, cancel := context.WithCancel(context.Background())
	return &stream{ctx: ctx, cancel: cancel, onEnd: leave, wake: make(chan struct{}, 1), retried: make(chan struct{}), calls: map[uint64]*pending{}}
}

// retryUnauthenticated calls unary, unless the first call to do so finds the current token rejected
// too. A node serves an unauthenticated connection slowly, so many retries would time out.
func (s *stream) retryUnauthenticated(ctx context.Context, unary func() error) error {
	if !s.retrying.Swap(true) {
		defer close(s.retried)
		s.retryErr = unary()
		return s.retryErr
	}
	select {
	case <-s.retried:
	case <-ctx.Done():
		return wire.Unsent(status.FromContextError(ctx.Err()).Err())
	}
	if status.Code(s.retryErr) == codes.Unauthenticated {
		return s.retryErr
	}
	return unary()
}

// add adds call, unless the stream has ended.
func (s *stream) add(call *pending) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		return false
	}
	s.last++
	call.call.Id = s.last
	s.calls[s.last] = call
	s.queue = append(s.queue, call)
	s.used = true
	wakeup.Signal(s.wake)
	return true
}

// abandon ends call because its caller no longer waits, unless it has ended.
func (s *stream) abandon(call *pending, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.calls[call.call.Id] != call {
		return
	}
	switch {
	case !call.sent:
		s.abandoned++
	case errors.Is(why, context.Canceled) && !s.ended: // the server knows the deadline
		s.cancels = append(s.cancels, call.call.Id)
		wakeup.Signal(s.wake)
	}
	s.failLocked(call, status.FromContextError(why).Err())
	s.compactLocked()
}

// compactLocked removes abandoned calls from the queue when they are most of it. Otherwise the
// queue would grow with each abandoned call while nothing can be sent.
func (s *stream) compactLocked() {
	if s.abandoned <= len(s.queue)/2 {
		return
	}
	s.queue = slices.DeleteFunc(s.queue, func(call *pending) bool { return s.calls[call.call.Id] != call })
	s.abandoned = 0
}

// failLocked ends call with err, and marks err if the call was not sent.
func (s *stream) failLocked(call *pending, err error) {
	if !call.sent && !errors.Is(err, errNoStreams) {
		err = wire.Unsent(err)
	}
	delete(s.calls, call.call.Id)
	call.err = err
	close(call.done)
}

// run sends and receives until the stream has ended.
func (s *stream) run(service leasepb.CallStreamServiceClient) {
	defer s.cancel()
	stream, err := service.Stream(s.ctx)
	if err != nil {
		s.end(err)
		return
	}
	// This turns off gRPC's transparent retry, which [grpc.WithDisableRetry] leaves on: if a server
	// turns the stream away, it waits for a new connection, with a mutex that Send needs.
	_ = stream.Context()
	var receiving sync.WaitGroup
	receiving.Go(func() { s.end(s.receiveLoop(stream)) })
	s.sendLoop(stream)
	// Nothing more is sent. If the server does not end the stream in time, the client does.
	left := time.AfterFunc(endTime, s.cancel)
	defer left.Stop()
	receiving.Wait()
}

func (s *stream) hasReplied() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replied
}

// end fails all pending calls. It drops the details of the stream's status, which must not be
// mistaken for the result of a call.
func (s *stream) end(why error) {
	replied := s.hasReplied()
	reason := wire.FromCall(why, wire.Mutates)
	exhausted, _ := errors.AsType[*lease.ExhaustedError](reason)
	st := status.Convert(why)
	switch why = status.Error(st.Code(), st.Message()); {
	case replied && isProxyRejection(why): // too late to mean that no call was executed
		why = status.Error(codes.Unavailable, "the call stream ended: "+st.Message())
	case !replied && (st.Code() == codes.Unimplemented || exhausted != nil && exhausted.Resource == StreamsResource):
		why = errNoStreams // no call was executed
	case isProxyRejection(why), !replied && lease.CodeOf(reason) == lease.CodeUnavailable: // a node gives this reason only before it reads a call
		why = wire.Unsent(why)
	}
	s.onEnd(s, why)
	s.cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	for _, call := range s.calls {
		s.failLocked(call, why)
	}
	s.queue = nil
	s.cancels = nil
	s.abandoned = 0
}

// receiveLoop receives replies until the stream ends, and returns the reason.
func (s *stream) receiveLoop(stream grpc.BidiStreamingClient[leasepb.CallBatch, leasepb.ReplyBatch]) error {
	for {
		replies, err := stream.Recv()
		if errors.Is(err, io.EOF) { // the server may not end a stream with calls in progress
			return status.Error(codes.Unavailable, "the server ended the stream")
		}
		if err != nil {
			return err
		}
		s.receive(replies.GetReplies())
	}
}

func (s *stream) receive(replies []*leasepb.Reply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replied = true
	for _, reply := range replies {
		if call, ok := s.calls[reply.GetId()]; ok { // otherwise it was abandoned
			delete(s.calls, reply.GetId())
			call.reply = reply
			close(call.done)
		}
	}
}

// sendLoop sends calls and cancellations until the stream ends. It closes an idle stream.
func (s *stream) sendLoop(stream grpc.BidiStreamingClient[leasepb.CallBatch, leasepb.ReplyBatch]) {
	idle := time.NewTimer(idleTime)
	defer idle.Stop()
	probe := time.After(probeInterval)
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-idle.C:
			if s.closeIdle() {
				s.onEnd(s, errIdle)
				_ = stream.CloseSend() // it never fails
				return
			}
			idle.Reset(idleTime)
			continue
		case <-probe:
			if !s.hasReplied() {
				_ = stream.Send(&leasepb.CallBatch{}) // receiveLoop gets the reason for a failure
				probe = time.After(probeInterval)
			}
			continue
		case <-s.wake:
		}
		runtime.Gosched() // lets concurrent callers add their calls
		for calls := s.next(); calls != nil; calls = s.next() {
			if err := stream.Send(calls); err != nil {
				return // receiveLoop gets the reason
			}
		}
	}
}

// closeIdle ends the stream, and reports true, if it had no calls since the last check.
func (s *stream) closeIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	idle := !s.used && len(s.calls) == 0 && len(s.cancels) == 0
	s.used = false
	s.ended = s.ended || idle
	return idle
}

// next returns the next message and marks its calls as sent. It returns nil if there is nothing to
// send.
func (s *stream) next() *leasepb.CallBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	var message leasepb.CallBatch
	n := min(len(s.cancels), MaxBatchCalls)
	for _, id := range s.cancels[:n] {
		message.Calls = append(message.Calls, &leasepb.Call{Id: id, Cancel: true})
	}
	s.cancels = slices.Delete(s.cancels, 0, n)
	size, taken := 0, 0
	for _, call := range s.queue {
		if size > maxBatchBytes || len(message.Calls) == MaxBatchCalls {
			break
		}
		taken++
		if s.calls[call.call.Id] != call { // abandoned
			s.abandoned--
			continue
		}
		call.sent = true
		if !call.deadline.IsZero() {
			// Rounded up: 0 would be no deadline.
			call.call.TimeoutMs = max(1, int64((time.Until(call.deadline)+time.Millisecond-1)/time.Millisecond))
		}
		size += proto.Size(&call.call)
		message.Calls = append(message.Calls, &call.call)
	}
	s.queue = slices.Delete(s.queue, 0, taken)
	if len(message.Calls) == 0 {
		return nil
	}
	return &message
}
