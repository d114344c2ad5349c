package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/protocol"
	apiwire "github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios test waiting for a held key. A waiter keeps its place in line by sending short, overlapping
// acquire requests, called polls. When the key is released, the leader hands it off by granting the waiter's
// poll.

// release releases a lease through node i in the background.
func (s *scenario) release(i int, key, owner string, epoch uint64) {
	s.wg.Go(func() {
		ctx, cancel := withTimeout(5 * time.Second)
		defer cancel()
		_, _ = s.direct[i].Release(ctx, lease.ReleaseRequest{Key: key, Owner: owner, Epoch: epoch})
	})
	time.Sleep(20 * time.Millisecond) // it is in the leader's log
}

// Holder h1 waits for a key, and sends a poll every 375 ms. The leader grants one of them, but its disk delays the
// commit by 1 s. Meanwhile, h1 sends two more polls.
//
// h1 must count its deadline from the poll that was granted. Counted from the last poll, the deadline would be 750 ms
// late. The margin is only 400 ms, so h1 would still be working when the next holder gets the key.
func TestHandoffDeadlineUsesGrantedPoll(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		const ttl, stall = 2 * time.Second, time.Second
		leader := s.awaitLeader()
		h, cleanup := s.newHolder(h1, ttl)
		defer cleanup()
		ctx, cancel := withTimeout(time.Minute)
		defer cancel()
		if _, err := h.Acquire(ctx, "warm"); err != nil { // connects to the leader
			s.t.Fatal(err)
		}

		// The owner "before" takes the key, and h1 waits for it.
		before := s.acquireUntilGranted(leader, "k", "before", time.Minute)
		got := make(chan *holder.Lease, 1)
		s.wg.Go(func() {
			l, err := h.Await(ctx, "k")
			if err != nil {
				s.t.Errorf("Await() = %v, want nil", err)
			}
			got <- l
		})
		time.Sleep(time.Second)

		// The release hands the key to h1, but commits only when the disk recovers.
		s.setDisk(leader, faults.DiskHanging)
		s.release(leader, "k", "before", before.Record.Epoch)
		time.Sleep(stall)
		s.setDisk(leader, faults.DiskHealthy)
		first := <-got
		if first == nil {
			return
		}

		// h1 can no longer renew. checkHandoff verifies that it stops before another holder gets the key.
		s.setLinksToHolder(h1, faults.LinkState{Cut: true})
		s.setLinksFromHolder(h1, faults.LinkState{Cut: true})
		if current, ok := s.Leader(ctx); !ok || current != leader || first.Epoch() != before.Record.Epoch+1 {
			s.t.Fatalf("leader %d was deposed (%d, %v), or the key not handed over: epoch %d",
				leader, current, ok, first.Epoch())
		}
		s.checkHandoff("k", first, ttl)
	})
}

// A poll is canceled while its grant is being committed. The leader normally releases such a grant, because
// nobody has received it. But if a retry with the same request ID does receive it, the leader must not.
func TestCanceledGrantIsKeptForRetriedPoll(t *testing.T) {
	cancelAndRetry(t, func(ctx context.Context, c leasepb.LeaseServiceClient, p protocol.Poll) (*leasepb.Result, error) {
		return c.Acquire(ctx, pollToProto(p))
	})
}

// The same applies if the retry does not wait.
func TestCanceledGrantIsKeptForRetriedAcquire(t *testing.T) {
	cancelAndRetry(t, func(ctx context.Context, c leasepb.LeaseServiceClient, p protocol.Poll) (*leasepb.Result, error) {
		p.Wait = 0
		return c.Acquire(ctx, pollToProto(p))
	})
}

func pollToProto(p protocol.Poll) *leasepb.AcquireRequest {
	req, err := apiwire.PollToProto(p)
	if err != nil {
		panic(err)
	}
	return req
}

// service returns a raw gRPC client of node i, and a function that closes it.
func (s *scenario) service(i int) (c leasepb.LeaseServiceClient, cleanup func()) {
	s.t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+apiAddr(i), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(s.dialFrom(plainClientHost)))
	require.NoError(s.t, err)
	return leasepb.NewLeaseServiceClient(conn), func() { _ = conn.Close() }
}

// cancelAndRetry cancels a poll while its grant is uncommitted, and calls retry before the commit. The retry
// receives the grant, and no other owner may acquire the key for as long as that response promises.
func cancelAndRetry(t *testing.T, retry func(context.Context, leasepb.LeaseServiceClient, protocol.Poll) (*leasepb.Result, error)) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		leader := s.awaitLeader()
		client, cleanup := s.service(leader)
		defer cleanup()

		// The owner "before" takes the key, and the owner "waits" sends one poll for it.
		before := s.acquireUntilGranted(leader, "k", "before", time.Minute)
		const ttl = 2 * time.Second
		poll := protocol.Poll{
			Mutation: protocol.Mutation{Op: lease.OpAcquire, Key: "k", Owner: "waits", TTL: ttl, RequestID: "one"},
			Wait:     protocol.MaxPollFor(ttl),
		}
		ctx, cancelPoll := withTimeout(time.Minute)
		s.wg.Go(func() { _, _ = client.Acquire(ctx, pollToProto(poll)) })
		time.Sleep(50 * time.Millisecond)

		// The release makes the leader grant the poll, but nothing can commit until the links heal.
		s.setPeerLinksOneWay(leader, outbound, faults.LinkState{Cut: true})
		s.release(leader, "k", "before", before.Record.Epoch)
		cancelPoll()
		time.Sleep(20 * time.Millisecond) // the cancellation reaches the leader

		// The retry arrives first. The links heal 100 ms later, and the retry receives the grant.
		sent := time.Now()
		heal := time.AfterFunc(100*time.Millisecond, func() { s.setPeerLinksOneWay(leader, outbound, faults.LinkState{}) })
		defer heal.Stop()
		ctx, cancel := withTimeout(5 * time.Second)
		defer cancel()
		resp, err := retry(ctx, client, poll)
		require.NoError(s.t, err)
		result, err := apiwire.ResultFromProto(resp)
		if err != nil || result.Record.Epoch != before.Record.Epoch+1 {
			s.t.Fatalf("retry = %+v, %v, want the next epoch", result, err)
		}

		// If the leader has released the grant after all, a third owner gets the key too early.
		until := sent.Add(result.Remaining - ttl/20) // less an allowance for clock drift
		for time.Now().Before(until) {
			if thief, err := s.acquire(leader, "k", "thief", ttl); err == nil {
				s.reportViolation("exclusion", "epochs %d and %d are both held, the first for another %v",
					result.Record.Epoch, thief.Record.Epoch, time.Until(until))
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
}
