package api_test

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A client that sends requests and never reads the responses could exhaust a node's memory. These tests cover the two
// limits that prevent this:
//
//   - The response budget limits the responses that clients have not read. A full batch of renewals reserves almost
//     5 MiB for its response, so a budget of 10 MiB has room for two batches. Further batches wait.
//   - The call budget limits the requests in progress, including those that wait.
//
// The node is a real gRPC server on a fakeNode, whose function propose stands in for Raft. n.client() opens a new
// connection, which the node treats as a separate client. gauge reads one of the node's metrics.

const (
	unreadBytes  = "leasenode_unread_response_bytes"
	unreadClosed = "leasenode_unread_connections_closed_total"
	// largeValue is close to the size limit of a record's attributes.
	largeValue = 4000
)

func largeAttributes() map[string]string {
	return map[string]string{"a": strings.Repeat("x", largeValue)}
}

func fullBatch() *leasepb.BatchRenewRequest {
	return &leasepb.BatchRenewRequest{Renewals: manyRenewals(lease.MaxBatchRenew)}
}

// grantLarge returns a distinct record of about 4 KiB for each mutation, unless its key is "small".
func grantLarge(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
	outcomes := make([]protocol.Outcome, len(ms))
	for i, m := range ms {
		r := lease.Record{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch, LeaseUntil: at(2_000_000)}
		if m.Key != "small" {
			r.Attributes = largeAttributes()
		}
		outcomes[i].Result = lease.Result{Record: r, Now: at(1_000_000), Remaining: m.TTL}
	}
	return outcomes, nil
}

// sendUnread sends a call on conn without reading the response.
func sendUnread(t *testing.T, conn *grpc.ClientConn, method string, request proto.Message) (grpc.ClientStream, error) {
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{}, method)
	if err != nil {
		return nil, err
	}
	return stream, stream.SendMsg(request)
}

// pausedConn is a connection whose client stops reading: the kernel's buffers fill up.
type pausedConn struct {
	net.Conn
	paused chan struct{} // closed when it stops
	once   sync.Once
	closed chan struct{}
}

func (c *pausedConn) Read(b []byte) (int, error) {
	select {
	case <-c.paused:
		<-c.closed
		return 0, net.ErrClosed
	default:
		return c.Conn.Read(b)
	}
}

// Write detects that the node has closed the connection, which a paused client cannot learn by
// reading.
func (c *pausedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil {
		_ = c.Close()
	}
	return n, err
}

func (c *pausedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// connectPausing returns a connection that stops reading when pause is called, and then never
// reconnects.
func connectPausing(t *testing.T, dial func(ctx context.Context) (net.Conn, error)) (conn *grpc.ClientConn, pause func()) {
	t.Helper()
	paused := make(chan struct{})
	dialUnlessPaused := func(ctx context.Context, _ string) (net.Conn, error) {
		select {
		case <-paused:
			return nil, net.ErrClosed
		default:
		}
		raw, err := dial(ctx)
		return &pausedConn{Conn: raw, paused: paused, closed: make(chan struct{})}, err
	}
	conn = connect(t, "n1", grpc.WithInitialWindowSize(64<<10), grpc.WithContextDialer(dialUnlessPaused))
	// gRPC connects only for the first call.
	require.NoError(t, errOf(leasepb.NewLeaseServiceClient(conn).Renew(testContext(t), renewal("small"))))
	return conn, func() { close(paused) }
}

// heap returns the memory in use, in bytes.
func heap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// Clients send batches over TCP and read no responses; some stop reading the socket. The heap must
// stay bounded, and another client's renewals must succeed.
func TestUnreadBatchesUseBoundedMemory(t *testing.T) {
	testsize.Full(t, "it measures the heap for seconds; TestUnreadSmallResponsesStayWithinTheBudget has the budget")
	const budget, connections, perConn = 16 << 20, 6, 15 // 370 MB of responses
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.leads = true
		f.leader = api.Leader{ID: "n1", APIAddr: "n1:7201"}
		f.propose = grantLarge
		f.network = nil
		node.ResponseBudget = budget
	})
	dial := func(ctx context.Context) (net.Conn, error) { return n.dialContext(ctx, addrOf(n.public)) }

	// Send the batches. Every second connection does not even read its socket.
	var sending sync.WaitGroup
	t.Cleanup(sending.Wait)
	before := heap()
	request := fullBatch()
	for i := range connections {
		conn, pause := connectPausing(t, dial)
		if i%2 == 0 {
			pause()
		}
		for range perConn {
			sending.Go(func() { // the server may stop reading, or close the connection
				_, _ = sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, request)
			})
		}
	}

	// Meanwhile, a client that does read keeps renewing.
	own := &leasepb.BatchRenewRequest{Renewals: manyRenewals(100)}
	peakUnread := 0.0
	slowest := time.Duration(0)
	// The responses build up more slowly on a slow machine, so the load lasts until they have.
	start := time.Now()
	for time.Since(start) < 4*time.Second || (peakUnread < budget/4 && time.Since(start) < time.Minute) {
		began := time.Now()
		if result, err := n.leases.BatchRenew(testContext(t), own); err != nil || len(result.GetResults()) != 100 {
			t.Fatalf("BatchRenew = %d results, %v, want 100", len(result.GetResults()), err)
		}
		require.NoError(t, errOf(n.leases.Renew(testContext(t), renewal("k"))))
		slowest = max(slowest, time.Since(began))
		peakUnread = max(peakUnread, gauge(t, n, unreadBytes))
	}
	if peakUnread < budget/4 || peakUnread > 2*budget {
		t.Errorf("peak unread bytes = %.0f, want 0.25 to 2 times %d", peakUnread, budget)
	}

	var heapGrowth int // includes the clients, which run in this process
	polltest.Eventually(t, time.Minute, "the heap is within its limit", func() bool {
		heapGrowth = heap() - before
		return heapGrowth < 4*budget
	})
	t.Logf("%d MiB are in use; at most %.0f MiB were unread; %.0f connections were closed; the slowest renewals took %v",
		heapGrowth>>20, peakUnread/(1<<20), gauge(t, n, unreadClosed), slowest)
}

// A client's unread responses fill the response budget, so its next batch waits. The batch proceeds if the client reads
// a response, and is rejected without effect if the client stops reading. Other clients never wait.
func TestBatchWaitsOnlyForItsOwnClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose = grantLarge
			f.responseBudget = 10 << 20 // enough for two responses
		})
		proposed := func() int {
			synctest.Wait()
			n.mu.Lock()
			defer n.mu.Unlock()
			return len(n.proposed)
		}

		// The client sends three batches, and the third waits.
		large := fullBatch()
		_, conn := n.client()
		var streams []grpc.ClientStream
		for range 3 {
			stream, err := sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, large)
			require.NoError(t, err)
			streams = append(streams, stream)
			synctest.Wait() // the calls of a connection begin in any order
		}
		if got := proposed(); got != 2*lease.MaxBatchRenew {
			t.Errorf("%d renewals were proposed, want the third batch to wait", got)
		}
		require.Equal(t, map[string]int{"response_budget": 1}, n.throttled(t))

		// The batch of another client proceeds immediately.
		other, _ := n.client()
		releases := &leasepb.BatchReleaseRequest{Releases: manyReleases(lease.MaxBatchRelease)}
		began := time.Now()
		if _, err := other.BatchRelease(testContext(t), releases); err != nil || time.Since(began) > 0 {
			t.Errorf("another client waited for %v: %v", time.Since(began), err)
		}

		// The first client reads one response, which makes room for its third batch.
		time.Sleep(time.Second)
		require.NoError(t, streams[0].RecvMsg(&leasepb.BatchResponse{}))
		if got := proposed(); got != 4*lease.MaxBatchRenew { // including the other client's batch
			t.Errorf("%d renewals were proposed, want the third batch to proceed after a read", got)
		}
		require.Empty(t, n.throttled(t))

		// The client reads nothing more. Its next batch is rejected after 2 s, and any later one immediately.
		for _, wait := range []time.Duration{2 * time.Second, 0} {
			began := time.Now()
			_, err := leasepb.NewLeaseServiceClient(conn).BatchRenew(testContext(t), large)
			wantCode(t, err, wire.Mutates, lease.CodeExhausted)
			if took := time.Since(began); took != wait || proposed() != 4*lease.MaxBatchRenew {
				t.Errorf("rejected after %v, with %d proposed, want after %v with no new proposals",
					took, proposed(), wait)
			}
		}
		if _, err := leasepb.NewLeaseServiceClient(conn).Renew(testContext(t), renewal("k")); err != nil {
			t.Errorf("a single renewal of that client: %v", err)
		}

		// Closing the connection frees the unread responses.
		_ = conn.Close()
		synctest.Wait()
		if left := gauge(t, n.testNode, unreadBytes); left != 0 {
			t.Errorf("%v bytes are still counted, want 0", left)
		}
	})
}

// A client sends more batches than the call budget allows, and reads no response. Its waiting batches must leave enough
// of the call budget for the renewals of another client.
func TestQueuedBatchesDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose = grantLarge
			f.responseBudget = 10 << 20
			f.callBudget = 8 << 20 // 2 MiB are for renewals
		})
		_, conn := n.client()
		for range testsize.Pick(200, 110) { // each counts as 170 KiB
			require.NoError(t, errOf(sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, fullBatch())))
		}
		synctest.Wait()
		if used := gauge(t, n.testNode, "leasenode_call_bytes"); used < 1<<20 || used > 4<<20 {
			t.Errorf("%.0f bytes are in use by calls, want 1 to 4 MiB", used)
		}
		other, _ := n.client()
		began := time.Now()
		for range 3 {
			if _, err := other.BatchRenew(testContext(t), fullBatch()); err != nil || time.Since(began) > 0 {
				t.Errorf("another client's BatchRenew after %v: %v, want immediate success", time.Since(began), err)
			}
		}
		// The queued batches are rejected once their client has not read for 2 s, which frees their memory.
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if used := gauge(t, n.testNode, "leasenode_call_bytes"); used != 0 {
			t.Errorf("%.0f bytes are in use by calls of a client that does not read, want 0", used)
		}
	})
}

// A client requests more pages than the call budget allows, and reads none. Another client must still be able to renew.
func TestQueuedListingsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.callBudget = 4 << 20
			for i := range 100 {
				f.records = append(f.records, lease.Record{Key: fmt.Sprint(i), Owner: "o", Epoch: 1, Attributes: largeAttributes()})
			}
		})
		_, conn := n.client()
		for range 600 { // each counts as 16 KiB
			list := &leasepb.ListRequest{PageSize: lease.MaxPageSize}
			require.NoError(t, errOf(sendUnread(t, conn, leasepb.LeaseService_List_FullMethodName, list)))
		}
		synctest.Wait()
		if used := gauge(t, n.testNode, "leasenode_call_bytes"); used > 3<<20 {
			t.Errorf("%.0f bytes are in use by listings that wait, want at most 3 MiB", used)
		}
		other, _ := n.client()
		if _, err := other.Renew(testContext(t), renewal("k")); err != nil {
			t.Error(err)
		}
	})
}

// Five clients send one batch each, and the response budget has room for two batches in progress. Whenever one
// completes, the next must start, even though the response is unread. The test holds each batch until it sends on
// gate.unblock.
func TestBatchesWaitForResponseCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) { f.responseBudget = 10 << 20 })
		gate := blockProposals(n.testNode)
		for range 5 {
			_, conn := n.client()
			require.NoError(t, errOf(sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, fullBatch())))
		}
		// Two of the five batches fit at first. Each round completes one, which lets the next begin.
		for _, begun := range []int{2, 3, 4, 5, 5} {
			synctest.Wait()
			if got := len(gate.begun); got != begun {
				t.Errorf("%d batches have begun, want %d", got, begun)
			}
			gate.unblock <- struct{}{}
		}
	})
}

// Six clients each leave 400 responses of 4 KiB unread. That is almost 10 MB, and the budget is 4 MiB. The node must
// disconnect some of the six, but not all, and must keep serving a client that reads.
func TestUnreadSmallResponsesStayWithinTheBudget(t *testing.T) {
	get := &leasepb.GetRequest{Key: "k"}
	encoded, err := proto.Marshal(get)
	require.NoError(t, err)
	const calls = 400 // per connection
	// These functions ignore errors, because the node may close the connection while they send.
	for name, send := range map[string]func(t *testing.T, conn *grpc.ClientConn){
		"unary": func(t *testing.T, conn *grpc.ClientConn) {
			for range calls {
				_, _ = sendUnread(t, conn, leasepb.LeaseService_Get_FullMethodName, get)
			}
		},
		"on a call stream": func(t *testing.T, conn *grpc.ClientConn) {
			var batch streampb.CallBatch
			for id := range uint64(calls) {
				batch.Calls = append(batch.Calls, &streampb.Call{Id: id, Method: streampb.Method_METHOD_GET, Request: encoded})
			}
			stream, err := streampb.NewCallStreamServiceClient(conn).Stream(t.Context())
			require.NoError(t, err)
			_ = stream.Send(&batch)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const budget, connections = 4 << 20, 6
				n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
					f.responseBudget = budget
					f.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, Attributes: largeAttributes()}}
				})
				client, _ := n.client()
				for range connections {
					conn, pause := connectPausing(t, n.listener.DialContext)
					pause()
					send(t, conn)
					synctest.Wait()
					if unread := gauge(t, n.testNode, unreadBytes); unread > 2*budget {
						t.Errorf("%.0f bytes are unread, want at most twice %d", unread, budget)
					}
					if _, err := client.Renew(testContext(t), renewal("k")); err != nil {
						t.Error(err)
					}
				}
				time.Sleep(time.Second) // the connections now count as slow
				if _, err := client.Get(testContext(t), get); err != nil {
					t.Error(err)
				}
				synctest.Wait()
				unread := gauge(t, n.testNode, unreadBytes)
				closed := gauge(t, n.testNode, unreadClosed)
				unreadInRange := budget/4 <= unread && unread <= budget
				onlySomeClosed := closed != 0 && closed != connections
				if !unreadInRange || !onlySomeClosed {
					t.Errorf("%.0f bytes are unread, want 0.25 to 1 times %d; %.0f of %d connections were closed, want only some",
						unread, budget, closed, connections)
				}
			})
		})
	}
}
