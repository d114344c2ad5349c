package callstream_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeServer is a server with a configurable stream handler. It counts unary calls.
//
// Most tests set stream to replyToAll or silent, make calls with renew, and then check counts.
type fakeServer struct {
	streampb.UnimplementedCallStreamServiceServer
	leasepb.UnimplementedLeaseServiceServer
	stream   func(*fakeServer, bidi) error // nil for a server without call streams
	renewErr error

	mu       sync.Mutex
	messages [][]*streampb.Call // in order of arrival
	streams  int
	unary    int
	ended    int // streams
}

type bidi = grpc.BidiStreamingServer[streampb.CallBatch, streampb.ReplyBatch]

func (s *fakeServer) Stream(stream bidi) error {
	s.locked(func() { s.streams++ })
	defer s.locked(func() { s.ended++ })
	return s.stream(s, stream)
}

// Renew handles the unary call.
func (s *fakeServer) Renew(context.Context, *leasepb.RenewRequest) (*leasepb.Result, error) {
	s.locked(func() { s.unary++ })
	return &leasepb.Result{NowMs: 1}, s.renewErr
}

func (s *fakeServer) Acquire(context.Context, *leasepb.AcquireRequest) (*leasepb.Result, error) {
	s.locked(func() { s.unary++ })
	return &leasepb.Result{}, nil
}

func (s *fakeServer) List(context.Context, *leasepb.ListRequest) (*leasepb.ListResponse, error) {
	s.locked(func() { s.unary++ })
	return &leasepb.ListResponse{}, nil
}

func (s *fakeServer) locked(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

// sent returns the messages received.
func (s *fakeServer) sent() [][]*streampb.Call {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.messages)
}

// counts summarizes what the server has received.
type counts struct{ streams, ended, messages, calls, cancels, unary int }

func (s *fakeServer) counts() counts {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := counts{streams: s.streams, ended: s.ended, messages: len(s.messages), unary: s.unary}
	for _, message := range s.messages {
		for _, call := range message {
			if call.GetCancel() {
				c.cancels++
			} else {
				c.calls++
			}
		}
	}
	return c
}

// receive reads and records the next message.
func (s *fakeServer) receive(stream bidi) ([]*streampb.Call, error) {
	message, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if len(message.GetCalls()) == 0 { // a probe
		return s.receive(stream)
	}
	s.locked(func() { s.messages = append(s.messages, message.GetCalls()) })
	return message.GetCalls(), nil
}

// replyTo returns the reply to a renewal, which echoes its key.
func replyTo(call *streampb.Call) *streampb.Reply {
	var request leasepb.RenewRequest
	if err := proto.Unmarshal(call.GetRequest(), &request); err != nil {
		panic(err)
	}
	response, err := proto.Marshal(&leasepb.Result{Key: request.GetKey()})
	if err != nil {
		panic(err)
	}
	return &streampb.Reply{Id: call.GetId(), Response: response}
}

// replyToAll replies to the calls of each message in reverse order.
func replyToAll(s *fakeServer, stream bidi) error {
	for {
		calls, err := s.receive(stream)
		if err != nil {
			return nil
		}
		if err := stream.Send(repliesTo(calls)); err != nil {
			return err
		}
	}
}

func repliesTo(calls []*streampb.Call) *streampb.ReplyBatch {
	var replies streampb.ReplyBatch
	for _, call := range slices.Backward(calls) {
		if !call.GetCancel() {
			replies.Replies = append(replies.Replies, replyTo(call))
		}
	}
	return &replies
}

// silent reads all calls and never replies.
func silent(s *fakeServer, stream bidi) error {
	for {
		if _, err := s.receive(stream); err != nil {
			return nil
		}
	}
}

// startServer serves s until the test ends, and returns a connection to it.
func startServer(t *testing.T, s *fakeServer) *callstream.Conn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		s.locked(func() { s.streams++ })
		return status.Error(codes.Unimplemented, "unknown service")
	}))
	leasepb.RegisterLeaseServiceServer(server, s)
	if s.stream != nil {
		streampb.RegisterCallStreamServiceServer(server, s)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(l)
	}()
	t.Cleanup(func() {
		server.Stop()
		<-served
	})
	return dial(t, l.Addr().String())
}

func dial(t *testing.T, addr string) *callstream.Conn {
	t.Helper()
	grpcConn, err := grpc.NewClient("passthrough:///"+addr,
		append(callstream.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	require.NoError(t, err)
	conn := callstream.Over(grpcConn)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// renew renews key, and returns the key in the response. Only a reply on a call stream echoes it.
func renew(ctx context.Context, conn grpc.ClientConnInterface, key string) (string, error) {
	response, err := leasepb.NewLeaseServiceClient(conn).Renew(ctx, &leasepb.RenewRequest{Key: key})
	return response.GetKey(), err
}

// eventually waits until the counts of s satisfy wanted.
func eventually(t *testing.T, s *fakeServer, what string, wanted func(counts) bool) {
	t.Helper()
	if !polltest.Until(polltest.Limit(), func() bool { return wanted(s.counts()) }) {
		t.Fatalf("%s: timed out with %+v", what, s.counts())
	}
}
