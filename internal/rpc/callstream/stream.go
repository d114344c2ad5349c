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

// stream is the client's side of one call stream. Callers add calls to its queue, sendLoop sends
// them in batches, and receiveLoop matches the replies to them by ID. A call whose caller no longer
// waits is abandoned. The stream accepts calls until it fails or has been idle for a while.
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

func newStream(onEnd func(*stream, error)) *stream {
	ctx, cancel := context.WithCancel(context.Background())
	return &stream{
		ctx:     ctx,
		cancel:  cancel,
		onEnd:   onEnd,
		wake:    make(chan struct{}, 1),
		retried: make(chan struct{}),
		calls:   map[uint64]*pending{},
	}
}

// retryUnauthenticated retries a call whose stream had a rejected token, by calling unary.
//
// The first caller retries alone, while the others wait. If the current token is rejected too, they
// all return that error without a retry. A node serves an unauthenticated connection slowly, so
// many retries would time out.
func (s *stream) retryUnauthenticated(ctx context.Context, unary func() error) error {
	alreadyRetrying := s.retrying.Swap(true)
	if !alreadyRetrying {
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

	// Calling Context turns off gRPC's transparent retry, which [grpc.WithDisableRetry] leaves on. If a
	// server refused the stream, that retry would wait for a new connection while it holds a mutex that
	// Send needs.
	_ = stream.Context()
	var receiving sync.WaitGroup
	receiving.Go(func() { s.end(s.receiveLoop(stream)) })
	s.sendLoop(stream)

	// Nothing more is sent. If the server does not end the stream in time, the client does.
	giveUp := time.AfterFunc(endTime, s.cancel)
	defer giveUp.Stop()
	receiving.Wait()
}

func (s *stream) hasReplied() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replied
}

// errorForCalls converts the error that has ended the stream to the error of its pending calls. It
// drops the details of the stream's status, which must not be mistaken for the result of a call.
func (s *stream) errorForCalls(streamErr error) error {
	replied := s.hasReplied()
	st := status.Convert(streamErr)
	err := status.Error(st.Code(), st.Message())
	if replied {
		// The server has executed calls, so the error must not look like a rejection of the whole stream.
		if isProxyRejection(err) {
			return status.Error(codes.Unavailable, "the call stream ended: "+st.Message())
		}
		return err
	}

	reason := wire.FromCall(streamErr, wire.Mutates)
	exhausted, _ := errors.AsType[*lease.ExhaustedError](reason)
	tooManyStreams := exhausted != nil && exhausted.Resource == StreamsResource
	switch {
	case st.Code() == codes.Unimplemented, tooManyStreams:
		return errNoStreams // no call was executed
	case isProxyRejection(err):
		return wire.Unsent(err)
	case lease.CodeOf(reason) == lease.CodeUnavailable: // a node gives this reason only before it reads a call
		return wire.Unsent(err)
	default:
		return err
	}
}

// end fails all pending calls, and makes the stream reject new ones.
func (s *stream) end(streamErr error) {
	why := s.errorForCalls(streamErr)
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
			closed := s.closeIdle()
			if closed {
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
	if idle {
		s.ended = true
	}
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

	size := 0
	taken := 0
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
			call.call.TimeoutMs = timeoutMillis(call.deadline)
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

// timeoutMillis returns the time until deadline, rounded up. It is at least 1, because 0 means no deadline.
func timeoutMillis(deadline time.Time) int64 {
	roundedUp := time.Until(deadline) + time.Millisecond - 1
	return max(1, roundedUp.Milliseconds())
}
