package callstream

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// unaryPeriod is how long calls stay unary after the endpoint has rejected a call stream. That happens behind a
// reverse proxy that routes only LeaseService, or that puts too many streams on one connection.
const unaryPeriod = time.Minute

// Conn is a connection to one server. Where it can, it sends calls on a "call stream": one gRPC stream that carries
// many concurrent calls, which is cheaper than a unary RPC for each. Otherwise it sends ordinary unary calls. It is
// safe for concurrent use.
type Conn struct {
	conn *grpc.ClientConn
	// streams counts the streams that have not ended.
	streams sync.WaitGroup

	mu         sync.Mutex
	stream     *stream   // for new calls; nil if there is none
	unaryUntil time.Time // no stream is opened before then: see unaryPeriod
	closed     bool
}

var _ grpc.ClientConnInterface = (*Conn)(nil)

// Over returns a Conn that owns conn, which must be dialed with [DialOptions]. It starts no
// goroutine.
func Over(conn *grpc.ClientConn) *Conn { return &Conn{conn: conn} }

// Close closes the connection, cancels the calls in flight and waits for them.
func (c *Conn) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	err := c.conn.Close() // which ends the streams
	c.streams.Wait()
	return err
}

// NewStream implements [grpc.ClientConnInterface].
func (c *Conn) NewStream(
	ctx context.Context,
	desc *grpc.StreamDesc,
	method string,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return c.conn.NewStream(ctx, desc, method, options...)
}

// Invoke implements [grpc.ClientConnInterface]. It tries the call stream if the call is suitable for it. It
// repeats the call as a unary one only after errors which prove that the call was not executed.
func (c *Conn) Invoke(ctx context.Context, name string, request, response any, options ...grpc.CallOption) error {
	unary := func() error { return c.conn.Invoke(ctx, name, request, response, options...) }
	method, message, streamable := methodOf(name, request)
	into, isProto := response.(proto.Message)
	if !streamable || !isProto || slices.ContainsFunc(options, needsUnary) {
		return unary()
	}

	s, err := c.invokeOnStream(ctx, method, message, into, clusterOption(options))
	code := status.Code(err)
	switch {
	case code == codes.Unauthenticated:
		// A stream keeps the bearer token with which it was opened, which may have expired. A unary call sends the
		// current token. All calls of the stream fail together, so authRetry lets one of them try before the rest.
		return s.authRetry.do(ctx, unary)
	case errors.Is(err, errNoStreams):
		return unary()
	case code == codes.PermissionDenied && !wire.IsServerStatus(err):
		// The stream as a whole was denied, and that error lacks the details that leasenode adds for a call. Repeat the
		// call to get them.
		return unary()
	default:
		return err
	}
}

// needsUnary reports whether a call with option must be unary. A call stream ignores gRPC options, so only two are
// allowed on it:
//
//   - [ClusterOption], which invokeOnStream implements.
//   - StaticMethodCallOption, which generated clients add to every call, and which does not affect the call.
func needsUnary(option grpc.CallOption) bool {
	_, static := option.(grpc.StaticMethodCallOption)
	_, cluster := option.(*ClusterOption)
	return !static && !cluster
}

// errNoStreams means that a call was not executed because the server rejected the stream.
var errNoStreams = errors.New("the server accepts no call stream")

// invokeOnStream queues a call on the current stream, and waits for its reply or for the end of ctx. It returns the
// stream, or nil if the call was not queued. If the call was never sent, the error is marked with [wire.Unsent], which
// tells the caller that a retry is safe.
//
// Unless cluster is nil, the call carries cluster.Expected, and the server's cluster ID is stored in cluster.Actual.
func (c *Conn) invokeOnStream(
	ctx context.Context,
	method streampb.Method,
	request, response proto.Message,
	cluster *ClusterOption,
) (*stream, error) {
	if err := ctx.Err(); err != nil {
		return nil, wire.Unsent(status.FromContextError(err).Err())
	}
	encoded, err := proto.Marshal(request)
	if err != nil {
		return nil, wire.Unsent(status.Errorf(codes.Internal, "encode request: %v", err))
	}

	call := &pending{
		message: streampb.Call{Method: method, Request: encoded, Flow: []byte(flow.Of(ctx))},
		done:    make(chan struct{}),
	}
	if parent := wire.Traceparent(ctx); parent != "" {
		call.message.Traceparent = []byte(parent)
	}
	if cluster != nil {
		call.message.ClusterId = []byte(cluster.Expected)
	}

	call.deadline, _ = ctx.Deadline()
	s, err := c.enqueue(call)
	if err != nil {
		return nil, err
	}

	select {
	case <-call.done:
	case <-ctx.Done():
		s.abandon(call, ctx.Err()) // completes the call with an error, unless its reply has just arrived
	}

	if cluster != nil {
		cluster.Actual = call.reply.GetClusterId()
	}
	err = call.result(response)
	if status.Code(err) == codes.Unauthenticated {
		// The stream's token is no longer valid, so later calls need a new stream. This one finishes its calls,
		// and ends when it is idle.
		c.detach(s, err)
	}
	return s, err
}

// enqueue adds call to the current stream, or opens one.
func (c *Conn) enqueue(call *pending) (*stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case c.closed:
		return nil, wire.Unsent(status.Error(codes.Canceled, "the connection is closed"))
	case time.Now().Before(c.unaryUntil):
		return nil, errNoStreams
	}

	if c.stream != nil {
		added := c.stream.add(call)
		if added {
			return c.stream, nil
		}
	}

	// There is no stream, or it has just ended. A new one always accepts the call.
	s := newStream(c.detach)
	s.add(call)
	c.stream = s
	c.streams.Go(func() { s.run(streampb.NewCallStreamServiceClient(c.conn)) })
	return s, nil
}

// detach stops using s for new calls. If the reason is that the server accepts no streams, it starts the
// unaryPeriod.
func (c *Conn) detach(s *stream, why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stream == s {
		c.stream = nil
	}
	if errors.Is(why, errNoStreams) {
		c.unaryUntil = time.Now().Add(unaryPeriod)
	}
}
