package callstream_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A fakeServer (server_test.go) runs its stream function for each call stream: replyToAll echoes each call's key, and
// silent never replies. s.sent() returns what the client has sent, so s.sent()[i][j] is call j of message i.
//
// wire.FromCall classifies a failed call: ErrUnavailable if it was certainly not executed, and ErrOutcomeUnknown if it
// may have been.

func TestRepliesMatchCalls(t *testing.T) {
	s := &fakeServer{stream: replyToAll}
	conn := startServer(t, s)
	var callers sync.WaitGroup
	for caller := range 64 {
		callers.Go(func() {
			for n := range 100 {
				key := fmt.Sprintf("%d-%d", caller, n)
				if got, err := renew(t.Context(), conn, key); err != nil || got != key {
					t.Errorf("renew(%q) = %q, %v, want the key echoed", key, got, err)
				}
			}
		})
	}
	callers.Wait()
	c := s.counts()
	assert.Equal(t, 64*100, c.calls, "calls")
	assert.Equal(t, 1, c.streams, "streams")
	assert.Zero(t, c.unary, "unary calls")
	assert.Less(t, c.messages, c.calls, "the calls are batched")
}

// The server reads nothing at first, so 400 large calls pile up in the client's queue. Once it reads, they must
// arrive in batches of about 64 KiB, and without a call that was abandoned in the queue.
func TestQueuedCallsAreBatched(t *testing.T) {
	full := make(chan struct{})
	read := make(chan struct{})
	s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
		close(full)
		<-read // until then the window of the stream fills up
		return replyToAll(s, stream)
	}}
	conn := startServer(t, s)
	var callers sync.WaitGroup
	const n = 400
	for range n {
		callers.Go(func() {
			request := &leasepb.RenewRequest{Key: "k", Owner: strings.Repeat("k", 4000)}
			if _, err := leasepb.NewLeaseServiceClient(conn).Renew(t.Context(), request); err != nil {
				t.Error(err)
			}
		})
	}
	<-full
	// Make short calls until one times out while it is still queued, which shows as ErrUnavailable. sent counts
	// the earlier ones, which left before the stream was full.
	abandoned, sent := "", 0
	for ; ; sent++ {
		abandoned = fmt.Sprintf("given up %d.", sent)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err := renew(ctx, conn, abandoned)
		cancel()
		if errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrUnavailable) {
			break
		}
	}
	close(read)
	callers.Wait()
	for _, message := range s.sent() {
		size := 0
		for _, call := range message {
			if strings.Contains(string(call.GetRequest()), abandoned) {
				t.Error("an abandoned call was sent")
			}
			size += proto.Size(call)
		}
		if size > 64<<10+5000 {
			t.Errorf("a message has %d bytes, want at most 64 KiB plus one call", size)
		}
	}
	if c := s.counts(); c.calls != n+sent || c.messages > n/2 {
		t.Errorf("sent %d calls, server counted %+v, want all of them, batched", n+sent, c)
	}
}

// An error in a reply must reach the caller with all its details, as it would from a unary call.
func TestStreamErrorMatchesUnaryError(t *testing.T) {
	held := &lease.HeldError{Record: lease.Record{Key: "k", Owner: "o", Epoch: 7}, Remaining: time.Second}
	want := wire.StatusOf(held, wire.Leader{ID: "n1", APIAddr: "h:1"})
	s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
		calls, err := s.receive(stream)
		if err != nil {
			return err
		}
		failed, err := proto.Marshal(want.Proto())
		if err != nil {
			return err
		}
		err = stream.Send(&streampb.ReplyBatch{Replies: []*streampb.Reply{{Id: calls[0].GetId(), Status: failed}}})
		if err != nil {
			return err
		}
		return silent(s, stream)
	}}
	_, err := renew(t.Context(), startServer(t, s), "k")
	if got := status.Convert(err); !proto.Equal(got.Proto(), want.Proto()) {
		t.Errorf("got %v, want %v", got, want)
	}
	if !wire.IsServerStatus(err) || wire.LeaderOf(err).ID != "n1" {
		t.Errorf("error has no reason or no leader hint: %v", err)
	}
}

// The first call is sent and times out, so its outcome is unknown. The second has expired before it is sent.
// The third succeeds. The first must be canceled: a server that resumes after a pause would give it its whole timeout.
func TestCallDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
			if _, err := s.receive(stream); err != nil { // never replied to
				return err
			}
			return replyToAll(s, stream)
		}}
		_, conn := runInBubble(t, s)
		ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
		defer cancel()
		_, err := renew(ctx, conn, "k")
		got := wire.FromCall(err, wire.Mutates)
		assert.Equal(t, codes.DeadlineExceeded, status.Code(err))
		assert.ErrorIs(t, got, lease.ErrOutcomeUnknown)
		assert.ErrorIs(t, got, context.DeadlineExceeded)
		if ms := s.sent()[0][0].GetTimeoutMs(); ms < 1 || ms > 150 {
			t.Errorf("the server received a timeout of %d ms, want 1 to 150", ms)
		}
		ctx, cancel = context.WithTimeout(t.Context(), 0)
		defer cancel()
		_, err = renew(ctx, conn, "k")
		if !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrUnavailable) {
			t.Errorf("Renew past its deadline = %v, want ErrUnavailable", err)
		}
		if _, err := renew(t.Context(), conn, "the next"); err != nil {
			t.Error(err)
		}
		if c := s.counts(); c.cancels != 1 || c.calls != 2 {
			t.Errorf("the server received %+v, want 2 calls and 1 cancellation", c)
		}
	})
}

// The server reads nothing for 1 s, so most of 400 large calls wait in the client's queue. Of their timeout of 3 s, the
// server must be given only the remaining 2 s.
func TestTimeInTheSendQueueCountsAgainstTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
			time.Sleep(time.Second) // the window of the stream fills up
			return replyToAll(s, stream)
		}}
		_, conn := runInBubble(t, s)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		var callers sync.WaitGroup
		for range 400 {
			callers.Go(func() { _, _ = renew(ctx, conn, strings.Repeat("k", 4000)) })
		}
		callers.Wait()
		sent := s.sent()
		if ms := sent[len(sent)-1][0].GetTimeoutMs(); ms != 2000 {
			t.Errorf("the last call has a timeout of %d ms, want 2000", ms)
		}
	})
}

func TestCancellationIsSentToServer(t *testing.T) {
	s := &fakeServer{stream: silent}
	conn := startServer(t, s)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		_, err := renew(ctx, conn, "k")
		ended <- err
	}()
	eventually(t, s, "the call", func(c counts) bool { return c.calls == 1 })
	cancel()
	if err := <-ended; !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrOutcomeUnknown) {
		t.Errorf("canceled Renew = %v, want ErrOutcomeUnknown", err)
	}
	eventually(t, s, "the cancellation", func(c counts) bool { return c.cancels == 1 })
	if got, callID := s.sent()[1][0].GetId(), s.sent()[0][0].GetId(); got != callID {
		t.Errorf("cancellation names call %d, want %d", got, callID)
	}
}

// Without server support, each call is sent once as a unary call, and the stream is not retried.
func TestUnaryFallback(t *testing.T) {
	s := &fakeServer{}
	conn := startServer(t, s)
	var callers sync.WaitGroup
	for range 20 {
		callers.Go(func() {
			for range 10 {
				if _, err := renew(t.Context(), conn, "k"); err != nil {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	if c := s.counts(); c.unary != 200 || c.streams != 1 {
		t.Errorf("200 calls were executed %d times, after %d stream attempts, want 200 and 1", c.unary, c.streams)
	}
}

// A call bypasses the stream if it waits, is large, or has a method or a gRPC option that streams do not support.
func TestIneligibleCallsAreUnary(t *testing.T) {
	s := &fakeServer{stream: replyToAll}
	conn := startServer(t, s)
	client := leasepb.NewLeaseServiceClient(conn)
	for name, call := range map[string]func() error{
		"a wait": func() error {
			_, err := client.Acquire(t.Context(), &leasepb.AcquireRequest{WaitMs: 1})
			return err
		},
		"a large request": func() error {
			_, err := client.Renew(t.Context(), &leasepb.RenewRequest{Owner: strings.Repeat("k", 17<<10)})
			return err
		},
		"another method": func() error {
			_, err := client.List(t.Context(), &leasepb.ListRequest{})
			return err
		},
		"an option": func() error {
			_, err := client.Renew(t.Context(), &leasepb.RenewRequest{}, grpc.WaitForReady(true))
			return err
		},
		"an option alone": func() error { // without the option that generated clients add to every call
			return conn.Invoke(t.Context(), leasepb.LeaseService_Renew_FullMethodName, &leasepb.RenewRequest{},
				&leasepb.Result{}, grpc.WaitForReady(true))
		},
	} {
		before := s.counts()
		if err := call(); err != nil {
			t.Errorf("call with %s: %v", name, err)
		}
		if c := s.counts(); c.unary != before.unary+1 || c.calls != 0 {
			t.Errorf("%s: server counted %+v, want one more unary call and no stream calls", name, c)
		}
	}
}

func TestMalformedRepliesAreUnknown(t *testing.T) {
	for name, reply := range map[string]*streampb.Reply{
		"response":            {Response: []byte{0xff}},
		"status":              {Status: []byte{0xff}},
		"status without code": {Status: []byte{0x12, 1, 'x'}}, // only the message "x"
	} {
		s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
			calls, err := s.receive(stream)
			if err != nil {
				return err
			}
			// The malformed reply follows one with an unknown ID, which the client must ignore.
			malformed := &streampb.Reply{Id: calls[0].GetId(), Response: reply.GetResponse(), Status: reply.GetStatus()}
			err = stream.Send(&streampb.ReplyBatch{Replies: []*streampb.Reply{{Id: 1 << 60}, malformed}})
			if err != nil {
				return err
			}
			return silent(s, stream)
		}}
		_, err := renew(t.Context(), startServer(t, s), "k")
		if !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrOutcomeUnknown) {
			t.Errorf("malformed %s: Renew = %v, want ErrOutcomeUnknown", name, err)
		}
	}
}
