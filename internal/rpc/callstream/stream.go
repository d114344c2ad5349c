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
)

const (
	// maxBatchBytes is the size at which a batch is full.
	maxBatchBytes = 64 << 10
	// MaxBatchCalls limits the calls in one message, including cancellations.
	MaxBatchCalls = 1000
	// StreamsResource is the Resource of the [lease.ExhaustedError] with which a server rejects a stream
	// because its connection has too many. That happens when a reverse proxy shares one connection between
	// clients.
	StreamsResource = "call streams on one connection"
	// idleTime is how long a stream without calls is kept at least. An open stream costs the server goroutines,
	// so a client that calls rarely should not keep one. But a holder that renews its session every few seconds
	// should not need a new stream each time.
	idleTime = 5 * time.Second
	// probeInterval is the time between the empty messages that a new stream sends until its first reply. If
	// the server rejects the stream, proxies such as Traefik pass that on only when the client sends again.
	probeInterval = 200 * time.Millisecond
	// closeTimeout is how long the client waits for the server to end a closed stream.
	closeTimeout = 10 * time.Second
)

// errIdle ends a stream that is not used.
var errIdle = errors.New("the stream is idle")

// stream is the client's side of one call stream. A [Conn] creates it, and calls run in a goroutine. It accepts
// calls until it fails or has been idle for a while.
//
// A call is a [pending], whose caller waits for the channel call.done. It normally passes through three methods:
//
//	add        gives it an ID, and puts it in s.calls and s.queue
//	takeBatch  moves it from s.queue into a batch for sendLoop, and marks it as sent
//	receive    finds it by the ID of a reply, removes it from s.calls, and closes call.done
//
// If the caller's context ends first, the call is abandoned. That removes it from s.calls immediately. Searching
// s.queue each time would be slow, so an abandoned call stays there until takeBatch or compactLocked drops it.
type stream struct {
	ctx    context.Context
	cancel context.CancelFunc
	// onEnd is called when the stream accepts no more calls, with the reason.
	onEnd func(*stream, error)
	// wake has a token when there is something to send.
	wake chan struct{}
	// If the stream's bearer token is rejected, one call retries while the others wait; see
	// [stream.retryUnauthenticated]. That call sets s.retrying, stores its result in s.retryErr, and closes s.retried.
	retrying atomic.Bool
	retried  chan struct{}
	retryErr error

	mu        sync.Mutex
	ended     bool
	lastID    uint64              // the id of the last call
	calls     map[uint64]*pending // awaiting a reply, by ID
	queue     []*pending          // not sent yet; may have abandoned calls
	abandoned int                 // the number of abandoned calls in queue
	cancels   []uint64            // IDs of sent calls whose cancellation is yet to be sent
	used      bool                // a call was added since the last check for idleness
	replied   bool                // the server has sent something, so it has accepted the stream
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

// add adds call, unless the stream has ended.
func (s *stream) add(call *pending) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended {
		return false
	}
	s.lastID++
	call.call.Id = s.lastID
	s.calls[s.lastID] = call
	s.queue = append(s.queue, call)
	s.used = true
	wakeup.Signal(s.wake)
	return true
}

// isCallDoneLocked reports whether call has had its reply, has failed, or was abandoned.
func (s *stream) isCallDoneLocked(call *pending) bool { return s.calls[call.call.Id] != call }

// abandon ends call because its caller no longer waits, unless it has ended.
func (s *stream) abandon(call *pending, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isCallDoneLocked(call) {
		return
	}
	switch {
	case !call.sent:
		s.abandoned++
	case errors.Is(why, context.Canceled) && !s.ended:
		// Tell the server to stop. After a timeout that is unnecessary, because the server has the deadline too.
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
	s.queue = slices.DeleteFunc(s.queue, func(call *pending) bool { return s.isCallDoneLocked(call) })
	s.abandoned = 0
}

// failLocked ends call with err. If the call was never sent, it marks err as [wire.Unsent]: safe to retry.
// [errNoStreams] needs no mark, because [Conn.Invoke] then repeats the call itself, without a stream.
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
	grpcStream, err := service.Stream(s.ctx)
	if err != nil {
		s.end(err)
		return
	}

	// Calling Context turns off gRPC's transparent retry, which [grpc.WithDisableRetry] leaves on. If a
	// server refused the stream, that retry would wait for a new connection while it holds a mutex that
	// Send needs.
	_ = grpcStream.Context()
	var receiving sync.WaitGroup
	receiving.Go(func() { s.end(s.receiveLoop(grpcStream)) })
	s.sendLoop(grpcStream)

	// Nothing more is sent. If the server does not end the stream in time, the client does.
	giveUp := time.AfterFunc(closeTimeout, s.cancel)
	defer giveUp.Stop()
	receiving.Wait()
}

func (s *stream) hasReplied() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replied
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
func (s *stream) receiveLoop(grpcStream grpc.BidiStreamingClient[leasepb.CallBatch, leasepb.ReplyBatch]) error {
	for {
		replies, err := grpcStream.Recv()
		if errors.Is(err, io.EOF) { // a clean end is still a failure for any call that has no reply
			return status.Error(codes.Unavailable, "the server ended the stream")
		}
		if err != nil {
			return err
		}
		s.receive(replies.GetReplies())
	}
}

// receive completes the calls to which replies belong.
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
func (s *stream) sendLoop(grpcStream grpc.BidiStreamingClient[leasepb.CallBatch, leasepb.ReplyBatch]) {
	idle := time.NewTimer(idleTime)
	defer idle.Stop()
	probe := time.After(probeInterval)
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-idle.C:
			closed := s.endIfIdle()
			if closed {
				s.onEnd(s, errIdle)
				_ = grpcStream.CloseSend() // it never fails
				return
			}
			idle.Reset(idleTime)
			continue
		case <-probe:
			if !s.hasReplied() {
				_ = grpcStream.Send(&leasepb.CallBatch{}) // receiveLoop gets the reason for a failure
				probe = time.After(probeInterval)
			}
			continue
		case <-s.wake:
		}
		runtime.Gosched() // lets concurrent callers add their calls
		for calls := s.takeBatch(); calls != nil; calls = s.takeBatch() {
			if err := grpcStream.Send(calls); err != nil {
				return // receiveLoop gets the reason
			}
		}
	}
}

// endIfIdle ends the stream, and reports true, if it had no calls since the last check.
func (s *stream) endIfIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	idle := !s.used && len(s.calls) == 0 && len(s.cancels) == 0
	s.used = false
	if idle {
		s.ended = true
	}
	return idle
}

// takeBatch returns the next message and marks its calls as sent. It returns nil if there is nothing to
// send.
func (s *stream) takeBatch() *leasepb.CallBatch {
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
		if s.isCallDoneLocked(call) { // abandoned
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
