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

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

const (
	unreadBytes  = "leasenode_unread_response_bytes"
	unreadClosed = "leasenode_unread_connections_closed_total"
	// largeValue is nearly all that the attributes of a record can have.
	largeValue = 4000
)

// grantLarge answers each mutation with a record of its own of some 4 KiB, unless its key is small.
func grantLarge(_ context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
	outcomes := make([]lease.Outcome, len(ms))
	for i, m := range ms {
		r := lease.Record{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch, LeaseUntil: at(2_000_000)}
		if m.Key != "small" {
			r.Attributes = map[string]string{"a": strings.Repeat("x", largeValue)}
		}
		outcomes[i].Result = lease.Result{Record: r, Now: at(1_000_000), Remaining: m.TTL}
	}
	return outcomes, nil
}

// sendUnread sends a call on conn whose answer nobody reads.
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

// Write notices that the node has closed the connection, which a client that does not read learns
// in no other way.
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

// connectPausing connects with dial, to a client that reads until pause is called. After that it
// does not connect again.
func connectPausing(t *testing.T, dial func(ctx context.Context) (net.Conn, error)) (conn *grpc.ClientConn, pause func()) {
	t.Helper()
	paused := make(chan struct{})
	conn = connect(t, "n1", grpc.WithInitialWindowSize(64<<10), grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		select {
		case <-paused:
			return nil, net.ErrClosed
		default:
		}
		under, err := dial(ctx)
		return &pausedConn{Conn: under, paused: paused, closed: make(chan struct{})}, err
	}))
	if _, err := leasepb.NewLeaseServiceClient(conn).Renew(within(t), renewal("small")); err != nil {
		t.Fatal(err)
	}
	return conn, func() { close(paused) }
}

// heap returns the memory in use, in bytes.
func heap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestMemoryOfUnreadBatches has clients that send batches and read no answer, over real
// connections: some read nothing at all any more. The memory of the node stays within its bound,
// and the renewals of another client go through meanwhile.
func TestMemoryOfUnreadBatches(t *testing.T) {
	if testing.Short() {
		t.Skip("it measures the heap for seconds; TestUnreadSmallAnswersStayWithinTheBudget has the budget")
	}
	const budget, connections, each = 16 << 20, 6, 15 // 370 MB of answers
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.leads, f.leader, f.propose = true, api.Leader{ID: "n1", APIAddr: "n1:7201"}, grantLarge
		node.ResponseBudget = budget
	})
	dial := func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", strings.TrimPrefix(n.public.Target(), "passthrough:///"))
	}
	var sending sync.WaitGroup
	t.Cleanup(sending.Wait)
	before := heap()
	request := &leasepb.BatchRenewRequest{Renewals: many(lease.MaxBatchRenew)}
	for i := range connections {
		conn, pause := connectPausing(t, dial)
		if i%2 == 0 {
			pause()
		}
		for range each {
			sending.Go(func() { // the server may read no more of a client that reads nothing, or close its connection
				_, _ = sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, request)
			})
		}
	}
	own := &leasepb.BatchRenewRequest{Renewals: many(100)}
	most, slowest := 0.0, time.Duration(0)
	for end := time.Now().Add(4 * time.Second); time.Now().Before(end); {
		began := time.Now()
		if result, err := n.leases.BatchRenew(within(t), own); err != nil || len(result.GetResults()) != 100 {
			t.Fatalf("%d results: %v", len(result.GetResults()), err)
		}
		if _, err := n.leases.Renew(within(t), renewal("k")); err != nil {
			t.Fatal(err)
		}
		slowest = max(slowest, time.Since(began))
		most = max(most, gauge(t, n, unreadBytes))
	}
	if most < budget/4 || most > 2*budget {
		t.Errorf("at most %.0f bytes were unread, with a budget of %d", most, budget)
	}
	var kept int // for the clients, too, which are in this process
	polltest.Eventually(t, 20*time.Second, "the memory is within its bound", func() bool { kept = heap() - before; return kept < 4*budget })
	t.Logf("%d MiB are in use; at most %.0f MiB were unread; %.0f connections were closed; the slowest renewals took %v", kept>>20, most/(1<<20), gauge(t, n, unreadClosed), slowest)
}

// TestABatchWaitsForItsOwnClientOnly has a client with as many unread answers as it may have: its
// next batch waits while it reads, and is refused when it does not. Nothing is done for it before,
// and another client notices nothing.
func TestABatchWaitsForItsOwnClientOnly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose, f.answerBudget = grantLarge, 10<<20 // enough for two answers
		})
		proposed := func() int {
			synctest.Wait()
			n.mu.Lock()
			defer n.mu.Unlock()
			return len(n.proposed)
		}
		large := &leasepb.BatchRenewRequest{Renewals: many(lease.MaxBatchRenew)}
		_, conn := n.client()
		var streams []grpc.ClientStream
		for range 3 {
			stream, err := sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, large)
			if err != nil {
				t.Fatal(err)
			}
			streams = append(streams, stream)
			synctest.Wait() // the calls of a connection begin in any order
		}
		if got := proposed(); got != 2*lease.MaxBatchRenew {
			t.Errorf("%d renewals were proposed: the third batch has no room", got)
		}
		other, _ := n.client()
		began := time.Now()
		if _, err := other.BatchRelease(within(t), &leasepb.BatchReleaseRequest{Releases: manyReleases(lease.MaxBatchRelease)}); err != nil || time.Since(began) > 0 {
			t.Errorf("another client waited for %v: %v", time.Since(began), err)
		}
		time.Sleep(time.Second)
		if err := streams[0].RecvMsg(&leasepb.BatchRenewResponse{}); err != nil {
			t.Fatal(err)
		}
		if got := proposed(); got != 4*lease.MaxBatchRenew {
			t.Errorf("%d were proposed: the client reads, so its third batch has room", got)
		}
		for _, patience := range []time.Duration{2 * time.Second, 0} {
			began := time.Now()
			_, err := leasepb.NewLeaseServiceClient(conn).BatchRenew(within(t), large)
			wantCode(t, err, wire.Mutates, lease.CodeExhausted)
			if took := time.Since(began); took != patience || proposed() != 4*lease.MaxBatchRenew {
				t.Errorf("it was refused after %v, with %d proposed", took, proposed())
			}
		}
		if _, err := leasepb.NewLeaseServiceClient(conn).Renew(within(t), renewal("k")); err != nil {
			t.Errorf("a single renewal of that client: %v", err)
		}
		_ = conn.Close()
		synctest.Wait()
		if left := gauge(t, n.running, unreadBytes); left != 0 {
			t.Errorf("%v bytes count for nobody", left)
		}
	})
}

// TestQueuedBatchesDoNotBlockOthers has a client that does not read send more batches than there
// is room for: what waits takes nothing from the renewals of others.
func TestQueuedBatchesDoNotBlockOthers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose, f.answerBudget, f.callBudget = grantLarge, 10<<20, 8<<20 // 2 MiB are for renewals
		})
		_, conn := n.client()
		for range testsize.Pick(200, 110) { // each counts as 170 KiB
			if _, err := sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, &leasepb.BatchRenewRequest{Renewals: many(lease.MaxBatchRenew)}); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if used := gauge(t, n.running, "leasenode_call_bytes"); used < 1<<20 || used > 4<<20 {
			t.Errorf("%.0f bytes are in use by calls", used)
		}
		other, _ := n.client()
		began := time.Now()
		for range 3 {
			if _, err := other.BatchRenew(within(t), &leasepb.BatchRenewRequest{Renewals: many(lease.MaxBatchRenew)}); err != nil || time.Since(began) > 0 {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if used := gauge(t, n.running, "leasenode_call_bytes"); used != 0 {
			t.Errorf("%.0f bytes are in use by calls of a client that does not read", used)
		}
	})
}

// TestQueuedListingsDoNotBlockOthers has a client ask for more pages than there is memory for as
// many calls, and read none.
func TestQueuedListingsDoNotBlockOthers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.callBudget = 4 << 20
			for i := range 100 {
				f.records = append(f.records, lease.Record{Key: fmt.Sprint(i), Owner: "o", Epoch: 1, Attributes: map[string]string{"a": strings.Repeat("x", largeValue)}})
			}
		})
		_, conn := n.client()
		for range 600 { // each counts as 16 KiB
			if _, err := sendUnread(t, conn, leasepb.LeaseService_List_FullMethodName, &leasepb.ListRequest{PageSize: lease.MaxPageSize}); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if used := gauge(t, n.running, "leasenode_call_bytes"); used > 3<<20 {
			t.Errorf("%.0f bytes are in use by listings that wait", used)
		}
		other, _ := n.client()
		if _, err := other.Renew(within(t), renewal("k")); err != nil {
			t.Error(err)
		}
	})
}

// TestBatchesWaitForResponseCapacity has more batches in progress than the node makes answers for at the same
// time: the next begins when one is answered, whether or not its client reads the answer.
func TestBatchesWaitForResponseCapacity(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) { f.answerBudget = 10 << 20 })
		h := hold(n.running)
		for range 5 {
			_, conn := n.client()
			if _, err := sendUnread(t, conn, leasepb.LeaseService_BatchRenew_FullMethodName, &leasepb.BatchRenewRequest{Renewals: many(lease.MaxBatchRenew)}); err != nil {
				t.Fatal(err)
			}
		}
		for _, begun := range []int{2, 3, 4, 5, 5} {
			synctest.Wait()
			if got := len(h.begun); got != begun {
				t.Errorf("%d batches have begun, want %d", got, begun)
			}
			h.let <- struct{}{}
		}
	})
}

// TestUnreadSmallResponsesStayWithinTheBudget has many clients that read no answer to 1,000 calls
// each, of some 4 KiB: the slowest are closed, and nobody else is refused.
func TestUnreadSmallResponsesStayWithinTheBudget(t *testing.T) {
	get := &leasepb.GetRequest{Key: []byte("k")}
	encoded, err := proto.Marshal(get)
	if err != nil {
		t.Fatal(err)
	}
	const calls = 400 // of a connection
	// The node may close the connection while they send.
	for name, send := range map[string]func(t *testing.T, conn *grpc.ClientConn){
		"unary": func(t *testing.T, conn *grpc.ClientConn) {
			for range calls {
				_, _ = sendUnread(t, conn, leasepb.LeaseService_Get_FullMethodName, get)
			}
		},
		"on a call stream": func(t *testing.T, conn *grpc.ClientConn) {
			var batch leasepb.CallBatch
			for id := range uint64(calls) {
				batch.Calls = append(batch.Calls, &leasepb.Call{Id: id, Method: leasepb.Method_METHOD_GET, Request: encoded})
			}
			stream, err := leasepb.NewCallStreamServiceClient(conn).Stream(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			_ = stream.Send(&batch)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				const budget, connections = 4 << 20, 6
				n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
					f.answerBudget = budget
					f.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, Attributes: map[string]string{"a": strings.Repeat("x", largeValue)}}}
				})
				client, _ := n.client()
				for range connections {
					conn, pause := connectPausing(t, n.listener.DialContext)
					pause()
					send(t, conn)
					synctest.Wait()
					if unread := gauge(t, n.running, unreadBytes); unread > 2*budget {
						t.Errorf("%.0f bytes are unread, of a budget of %d", unread, budget)
					}
					if _, err := client.Renew(within(t), renewal("k")); err != nil {
						t.Error(err)
					}
				}
				time.Sleep(time.Second) // who has read nothing for so long is slow
				if _, err := client.Get(within(t), get); err != nil {
					t.Error(err)
				}
				synctest.Wait()
				unread, closed := gauge(t, n.running, unreadBytes), gauge(t, n.running, unreadClosed)
				if unread > budget || unread < budget/4 || closed == 0 || closed == connections {
					t.Errorf("%.0f bytes are unread, of a budget of %d, and %.0f of %d connections were closed", unread, budget, closed, connections)
				}
			})
		})
	}
}
