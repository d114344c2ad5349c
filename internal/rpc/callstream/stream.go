package callstream

import (
	"context"
	"errors"
	"io"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

const (
	// StreamsResource is the Resource of the [lease.ExhaustedError] with which a server rejects a stream
	// because its connection has too many. That happens when a reverse proxy shares one connection between
	// clients.
	StreamsResource = "call streams on one connection"
	// idleTime is how long a stream without calls is kept at least. An open stream costs the server goroutines,
	// so a client that calls rarely should not keep one. But a holder that renews its session every few seconds
	// should not need a new stream each time.
	idleTime = 5 * time.Second
	// probeInterval is the first of the doubling times between the empty messages that a new stream sends until its
	// first reply. If the server rejects the stream, proxies such as Traefik pass that on only when the client sends
	// again.
	probeInterval = 200 * time.Millisecond
	// closeTimeout is how long the client waits for the server to end a closed stream.
	closeTimeout = 10 * time.Second
)

// errIdle ends a stream that is not used.
var errIdle = errors.New("the stream is idle")

// stream is the client's side of one call stream. A [Conn] creates it, and calls run in a goroutine. It accepts
// calls until it fails or has been idle for a while.
//
// Callers queue their calls with add. sendLoop sends them in batches, and receiveLoop matches replies to calls by ID.
type stream struct {
	ctx    context.Context
	cancel context.CancelFunc
	// onEnd is called when the stream accepts no more calls, with the reason.
	onEnd func(*stream, error)
	// wake has a token when there is something to send.
	wake      chan struct{}
	authRetry authRetry // used if the stream's bearer token is rejected

	mu             sync.Mutex
	lastID         uint64              // the ID of the last call
	calls          map[uint64]*pending // awaiting a reply, by ID, whether sent or not
	queue          sendQueue
	usedSinceCheck bool // a call was added since the last endIfIdle
	replied        bool // the server has sent something, so it has accepted the stream
	rejectsCalls   bool // the stream has failed or was idle
}

func newStream(onEnd func(*stream, error)) *stream {
	ctx, cancel := context.WithCancel(context.Background())
	return &stream{
		ctx:       ctx,
		cancel:    cancel,
		onEnd:     onEnd,
		wake:      make(chan struct{}, 1),
		authRetry: authRetry{done: make(chan struct{})},
		calls:     map[uint64]*pending{},
	}
}

// add adds call, unless the stream has ended.
func (s *stream) add(call *pending) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rejectsCalls {
		return false
	}
	s.lastID++
	call.message.Id = s.lastID
	s.calls[s.lastID] = call
	s.queue.add(call)
	s.usedSinceCheck = true
	wakeup.Signal(s.wake)
	return true
}

// isCallDoneLocked reports whether call has had its reply, has failed, or was abandoned.
func (s *stream) isCallDoneLocked(call *pending) bool { return s.calls[call.message.Id] != call }

// abandon fails a call whose caller has stopped waiting. why is the error of the caller's context.
func (s *stream) abandon(call *pending, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isCallDoneLocked(call) {
		return
	}
	switch {
	case !call.sent:
		s.queue.withdraw(call)
	case !s.rejectsCalls:
		// Tell the server to stop, even after a timeout. The server counts the timeout from when it reads the call,
		// which is much later if it is paused or overloaded.
		s.queue.addCancellation(call.message.Id)
		wakeup.Signal(s.wake)
	}
	s.failLocked(call, status.FromContextError(why).Err())
	s.queue.compact() // so that withdrawn calls do not pile up while nothing can be sent
}

// failLocked ends call with err. If the call was never sent, it marks err as [wire.Unsent]: safe to retry.
// [errNoStreams] needs no mark, because [Conn.Invoke] then repeats the call itself, without a stream.
func (s *stream) failLocked(call *pending, err error) {
	if !call.sent && !errors.Is(err, errNoStreams) {
		err = wire.Unsent(err)
	}
	delete(s.calls, call.message.Id)
	call.err = err
	close(call.done)
}

// run sends and receives until the stream has ended.
func (s *stream) run(service streampb.CallStreamServiceClient) {
	defer s.cancel()
	grpcStream, err := service.Stream(s.ctx)
	if err != nil {
		s.end(err)
		return
	}

	// Context is called for its side effect: it turns off gRPC's transparent retry, which [grpc.WithDisableRetry]
	// leaves on. Otherwise, if a server refused the stream, gRPC would wait for a new connection, and block Send
	// meanwhile.
	_ = grpcStream.Context()
	var receiving sync.WaitGroup
	receiving.Go(func() {
		reason := s.receiveLoop(grpcStream)
		s.end(reason)
	})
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
	s.rejectsCalls = true
	for _, call := range s.calls {
		s.failLocked(call, why)
	}
	s.queue = sendQueue{}
}

// receiveLoop receives replies until the stream ends, and returns the reason.
func (s *stream) receiveLoop(grpcStream grpc.BidiStreamingClient[streampb.CallBatch, streampb.ReplyBatch]) error {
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
func (s *stream) receive(replies []*streampb.Reply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replied = true
	for _, reply := range replies {
		if call, ok := s.calls[reply.GetId()]; ok { // otherwise it was abandoned
			delete(s.calls, reply.GetId())
			if !call.sent { // only a faulty server replies this early
				s.queue.withdraw(call)
			}
			call.reply = reply
			close(call.done)
		}
	}
}

// sendLoop sends calls and cancellations until the stream ends. It closes an idle stream.
func (s *stream) sendLoop(grpcStream grpc.BidiStreamingClient[streampb.CallBatch, streampb.ReplyBatch]) {
	idle := time.NewTimer(idleTime)
	defer idle.Stop()
	probeDelay := probeInterval
	probe := time.After(probeDelay)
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
		case <-probe:
			if !s.hasReplied() {
				_ = grpcStream.Send(&streampb.CallBatch{}) // receiveLoop gets the reason for a failure
				probeDelay *= 2
				probe = time.After(probeDelay)
			}
		case <-s.wake:
			if err := s.flush(grpcStream); err != nil {
				return // receiveLoop gets the reason
			}
		}
	}
}

// flush sends batches until the queue is empty.
func (s *stream) flush(grpcStream grpc.BidiStreamingClient[streampb.CallBatch, streampb.ReplyBatch]) error {
	runtime.Gosched() // lets concurrent callers add their calls
	for batch := s.takeBatch(); batch != nil; batch = s.takeBatch() {
		if err := grpcStream.Send(batch); err != nil {
			return err
		}
	}
	return nil
}

// endIfIdle reports whether the stream has had no calls since the last check. If so, it rejects calls from now on, and
// the caller must close the gRPC stream.
func (s *stream) endIfIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	idle := !s.usedSinceCheck && len(s.calls) == 0 && !s.queue.hasCancellations()
	s.usedSinceCheck = false
	if idle {
		s.rejectsCalls = true
	}
	return idle
}

// takeBatch returns the next message and marks its calls as sent. It returns nil if there is nothing to
// send.
func (s *stream) takeBatch() *streampb.CallBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queue.takeBatch()
}
