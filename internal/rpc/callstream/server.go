package callstream

import (
	"context"
	"errors"
	"io"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file is the server's side of a call stream. Each stream has three kinds of goroutine:
//
//   - [Server.Stream] receives batches of calls, and hands each call to a worker.
//   - The workers run the [Handler], and add the replies to a [replyQueue].
//   - The sendLoop of that queue sends the replies in batches.
//
// The channel replies.slots is a semaphore of MaxCalls slots. A call takes a slot before it starts, and
// sendLoop frees the slot when it has sent the reply. So the length of that channel is the number of calls in
// progress.

const (
	// maxTimeout caps the timeout of a call.
	maxTimeout = 24 * time.Hour
	// maxIdleWorkers is the number of goroutines of a stream that may wait for its next calls.
	maxIdleWorkers = 128
	// decodedCallBytes is the approximate memory of an empty decoded call.
	decodedCallBytes = 160
)

// Handler serves a call within its deadline, if any. Its error should be a status. It must be safe
// for concurrent use.
type Handler func(ctx context.Context, call *streampb.Call) (proto.Message, error)

// Config configures a [Server]. Its functions receive the context of a stream.
type Config struct {
	Handle Handler
	// ClusterID returns the cluster ID for a reply.
	ClusterID func() string
	// MaxCalls limits the calls in progress on one stream. Further calls wait in gRPC's flow control.
	MaxCalls int
	// UnreadOf returns the accounting for a stream's replies, or nil for none.
	UnreadOf func(ctx context.Context) Unread
	// Queue accounts for the memory of a batch that has to wait, until done is called. An error
	// ends the stream.
	Queue func(ctx context.Context, bytes int) (done func(), err error)
}

// Server implements CallStreamService. It is safe for concurrent use.
type Server struct {
	streampb.UnimplementedCallStreamServiceServer
	cfg Config
}

// NewServer returns a server with that configuration.
func NewServer(cfg Config) *Server { return &Server{cfg: cfg} }

// Stream implements streampb.CallStreamServiceServer. When it returns, all calls of the stream
// have ended.
func (s *Server) Stream(stream grpc.BidiStreamingServer[streampb.CallBatch, streampb.ReplyBatch]) error {
	ctx, cancel := context.WithCancel(stream.Context())
	calls := s.newCalls(stream.Context())
	defer calls.replies.drop()
	var sending sync.WaitGroup
	sending.Go(func() { calls.replies.sendLoop(ctx, stream) })
	// On return, cancel the calls, wait for their workers, and then wait for the sender.
	defer sending.Wait()
	defer calls.stopWorkers()
	defer cancel()

	for {
		message, err := stream.Recv()
		if errors.Is(err, io.EOF) { // a client closes its side only when it expects no more replies
			return nil
		}
		if err != nil {
			return err
		}
		if err := s.receiveBatch(ctx, calls, message); err != nil {
			return err
		}
	}
}

// receiveBatch starts the calls of batch. Each call takes one of the stream's MaxCalls slots until
// its reply is sent. If too few are free, batch stays in memory for as long as the client reads no
// replies, so it is accounted for with [Config.Queue].
func (s *Server) receiveBatch(ctx context.Context, calls *serverCalls, batch *streampb.CallBatch) error {
	n := len(batch.GetCalls())
	freeSlots := cap(calls.replies.slots) - len(calls.replies.slots)
	if n > freeSlots {
		done, err := s.cfg.Queue(ctx, proto.Size(batch)+n*decodedCallBytes)
		if err != nil {
			return err
		}
		defer done()
	}

	arrived := time.Now()
	for _, call := range batch.GetCalls() {
		calls.receive(ctx, call, arrived)
	}
	return nil
}

// serverCalls are the calls in progress of one stream.
type serverCalls struct {
	handle    Handler
	clusterID func() string
	replies   *replyQueue
	// workers handle calls. Idle workers take the next call from work: a new goroutine for each
	// call would spend much of its time growing its stack.
	workers     sync.WaitGroup
	work        chan job
	idleWorkers atomic.Int64 // workers that wait for work, or are about to

	mu      sync.Mutex
	cancels map[uint64]context.CancelFunc // by id
}

func (s *Server) newCalls(ctx context.Context) *serverCalls {
	return &serverCalls{
		handle: s.cfg.Handle,
		replies: &replyQueue{
			wake:   make(chan struct{}, 1),
			slots:  make(chan struct{}, s.cfg.MaxCalls),
			unread: s.cfg.UnreadOf(ctx),
		},
		clusterID: s.cfg.ClusterID,
		work:      make(chan job),
		cancels:   map[uint64]context.CancelFunc{},
	}
}

// job is a call with its context.
type job struct {
	ctx    context.Context
	cancel context.CancelFunc
	call   *streampb.Call
}

// receive starts call when there is a slot for it. If call is a cancellation, it cancels the
// call of that id. The wait for a slot counts against the timeout.
func (c *serverCalls) receive(ctx context.Context, call *streampb.Call, arrived time.Time) {
	if call.GetCancel() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if cancel, ok := c.cancels[call.GetId()]; ok {
			cancel()
		}
		return
	}

	select {
	case c.replies.slots <- struct{}{}:
	case <-ctx.Done():
		return
	}

	j := c.newJob(ctx, call, arrived)
	select {
	case c.work <- j: // an idle worker has taken it
	default:
		c.workers.Go(func() { c.workLoop(j) })
	}
}

// newJob gives call a context with its trace and its deadline, and registers it for cancellation.
func (c *serverCalls) newJob(ctx context.Context, call *streampb.Call, arrived time.Time) job {
	j := job{call: call}
	ctx = wire.WithReceivedTraceparent(ctx, call.GetTraceparent())
	// Free the traceparent and any unknown fields. A client can make them large, and no budget counts them.
	call.Traceparent = nil
	call.ProtoReflect().SetUnknown(nil)
	if ms := call.GetTimeoutMs(); ms > 0 {
		ms = min(ms, maxTimeout.Milliseconds()) // a larger one could overflow
		deadline := arrived.Add(time.Duration(ms) * time.Millisecond)
		j.ctx, j.cancel = context.WithDeadline(ctx, deadline)
	} else {
		j.ctx, j.cancel = context.WithCancel(ctx)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancels[call.GetId()] = j.cancel
	return j
}

// workLoop handles j and further calls, until the stream ends or enough other workers are idle.
//
// Enough means one more than there are calls in progress, up to maxIdleWorkers. With a fixed limit, a stream
// would keep all the workers of a burst for as long as an occasional session renewal keeps it open.
func (c *serverCalls) workLoop(j job) {
	for {
		c.runJob(j)

		idle := c.idleWorkers.Add(1)
		inProgress := len(c.replies.slots)
		if idle > int64(min(maxIdleWorkers, 1+inProgress)) {
			c.idleWorkers.Add(-1)
			return
		}

		next, open := <-c.work
		c.idleWorkers.Add(-1)
		if !open {
			return
		}
		j = next
	}
}

// stopWorkers waits for the calls in progress. No call may be received afterwards.
func (c *serverCalls) stopWorkers() {
	close(c.work)
	c.workers.Wait()
}

// growStack grows the goroutine's stack to the 16 KiB that a call needs. Stacks grow by doubling, so a frame of
// 8 KiB is enough to cause that.
//
// Go copies all frames when it grows a stack. That is cheap here, but deep inside the interceptors, it takes a
// fifth of a busy leader's time. CockroachDB's package growstack does the same; see golang/go#18138.
//
//go:noinline
func growStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}

// runJob handles one call, and queues its reply.
func (c *serverCalls) runJob(j job) {
	growStack() // each time: the garbage collector shrinks the stacks of idle workers
	reply := c.runHandler(j.ctx, j.call)
	reply.ClusterId = c.clusterID()
	c.mu.Lock()
	delete(c.cancels, j.call.GetId()) // before the client may use the id again
	c.mu.Unlock()
	j.cancel()
	c.replies.add(reply)
}

// runHandler runs the handler, and encodes its response or its error.
func (c *serverCalls) runHandler(ctx context.Context, call *streampb.Call) *streampb.Reply {
	response, err := c.handle(ctx, call)
	var encoded []byte
	if err == nil {
		encoded, err = proto.Marshal(response)
	}
	if err != nil {
		return &streampb.Reply{Id: call.GetId(), Status: encodeStatus(status.Convert(err))}
	}
	return &streampb.Reply{Id: call.GetId(), Response: encoded}
}

// encodeStatus returns st for a reply. It is never empty: a reply without a status is a
// success. Text that is not valid UTF-8 is replaced, as gRPC does it.
func encodeStatus(st *status.Status) []byte {
	statusProto := st.Proto()
	statusProto.Message = strings.ToValidUTF8(statusProto.GetMessage(), "\uFFFD")
	encoded, err := proto.Marshal(statusProto)
	if err != nil { // a detail from outside leasenode cannot be encoded, so send only the code
		encoded, _ = proto.Marshal(status.New(st.Code(), "").Proto())
	}
	return encoded
}
