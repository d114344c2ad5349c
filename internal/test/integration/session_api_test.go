package integration_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests use the policy in policy_test.go: "worker-1" may hold orders/*, "client" may hold any key, and "reader"
// may read. c.as(identity, i) is a client of node i, c.write replaces the policy, and orderRequest(n) is worker-1's
// request for orders/n.
//
// A renewal that names a session attaches the lease to it. A session no longer extends a lease that is "detached". The
// response to the session's renewal lists the detached keys, until a later renewal acknowledges them.

// openWorkerSession opens a session of worker-1, and returns the request that renews it.
func openWorkerSession(c *policyCluster, store lease.Store) lease.RenewSessionRequest {
	c.t.Helper()
	opened, err := store.OpenSession(c.within(time.Minute), lease.OpenSessionRequest{Owner: "worker-1", TTL: time.Hour})
	require.NoError(c.t, err)
	return lease.RenewSessionRequest{Session: opened.Session.ID, Owner: "worker-1"}
}

// Two identities send the same requests for worker-1's session. "client" may renew the lease, but that does not attach
// it, and the session appears lost. For worker-1, both requests work.
func TestSessionBelongsToOneIdentityThroughEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		worker := c.as("worker-1", 0)
		ctx := c.within(2 * time.Minute)
		req := orderRequest(1)
		_, err := worker.Acquire(ctx, req)
		require.NoError(t, err)
		session := openWorkerSession(c, worker)
		attach := lease.RenewRequest{Key: req.Key, Owner: req.Owner, Epoch: 1, TTL: req.TTL, Session: session.Session}
		for _, caller := range []struct {
			identity string
			attached lease.SessionID // the lease's session after its renewal, or 0
			code     lease.Code      // the error of the session's renewal, if any
		}{
			{identity: "client", code: lease.CodeSessionLost},
			{identity: "worker-1", attached: session.Session},
		} {
			for i := range 3 {
				for _, store := range []lease.Store{c.as(caller.identity, i), c.httpStore(caller.identity, i)} {
					// Poll, because the HTTP client does not retry by itself.
					c.eventually("only worker-1 can use the session", func(ctx context.Context) bool {
						renewed, renewErr := store.Renew(ctx, attach)
						_, err := store.RenewSession(ctx, session)
						return renewErr == nil && renewed.Record.Session == caller.attached &&
							lease.CodeOf(err) == caller.code
					})
				}
			}
		}

		// The list of sessions shows the identity, and the one lease.
		page, err := c.as("reader", (c.leader()+1)%3).Sessions(ctx, lease.SessionsRequest{
			After:    session.Session - 1,
			PageSize: 1,
		})
		require.NoError(t, err)
		require.Len(t, page.Sessions, 1)
		require.Equal(t, "worker-1", page.Sessions[0].Identity)
		require.EqualValues(t, 1, page.Sessions[0].Leases)
	})
}

// attachOrders acquires n keys for worker-1, attaches them to its session, and returns them.
func attachOrders(ctx context.Context, c *policyCluster, session lease.SessionID, n int) (keys []string) {
	c.t.Helper()
	worker := c.as("worker-1", c.leader())
	var renewals []lease.RenewRequest
	var acquiring errgroup.Group
	acquiring.SetLimit(200)
	for i := range n {
		req := lease.AcquireRequest{Key: orderRequest(i).Key, Owner: "worker-1", TTL: time.Hour}
		keys = append(keys, req.Key)
		renewals = append(renewals, lease.RenewRequest{Key: req.Key, Owner: req.Owner, Epoch: 1, TTL: req.TTL, Session: session})
		acquiring.Go(func() error {
			_, err := worker.Acquire(ctx, req)
			return err
		})
	}
	require.NoError(c.t, acquiring.Wait())
	for batch := range slices.Chunk(renewals, 500) {
		outcomes, err := worker.BatchRenew(ctx, batch)
		require.NoError(c.t, err)
		for _, o := range outcomes {
			require.NoError(c.t, o.Err)
		}
	}
	return keys
}

// TestRevocationDetachesEveryForbiddenKey attaches many leases to a session, and then narrows the
// policy to the first key. The owner's next renewal must detach all the others.
func TestRevocationDetachesEveryForbiddenKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const n = 4100 // more than the leader detaches at a time
		c := startPolicyCluster(t)
		worker := c.as("worker-1", (c.leader()+1)%3)
		reader := c.as("reader", 0)
		ctx := c.within(2 * time.Minute)
		session := openWorkerSession(c, worker)
		keys := attachOrders(ctx, c, session.Session, n)

		// Narrow worker-1's permission to orders/0, and wait until all nodes have that policy.
		narrowed := strings.Replace(policy, `["orders/*"]`, `[orders/0]`, 1)
		// "eraser" may now hold an unrelated key, so that its attempt to renew the session gets past the policy.
		c.write(narrowed + "  - {identities: [eraser], permissions: [hold], keys: [other]}\n")
		for i := range 3 {
			direct := c.httpStore("worker-1", i)
			c.eventually("the node has the new policy", func(ctx context.Context) bool {
				_, err := direct.Acquire(ctx, orderRequest(1))
				return lease.CodeOf(err) == lease.CodeForbidden
			})
		}

		// Another identity cannot cause the detachments.
		last := slices.Max(keys)
		_, err := c.as("eraser", 0).RenewSession(ctx, session)
		require.Equal(t, lease.CodeSessionLost, lease.CodeOf(err))
		before, err := reader.Get(ctx, lease.GetRequest{Key: last})
		require.NoError(t, err)
		require.Equal(t, session.Session, before.Record.Session, "another identity must detach nothing")

		// The owner's renewal does. It also carries a release of a forbidden key, which must have no effect.
		session.Releases = []lease.ReleaseRequest{{Key: last, Owner: "worker-1", Epoch: 1}}
		result, err := worker.RenewSession(ctx, session)
		require.NoError(t, err)
		require.EqualValues(t, 1, result.Session.Leases)
		require.Equal(t, slices.Sorted(slices.Values(keys[1:])), slices.Sorted(slices.Values(result.Detached)))
		after, err := reader.Get(ctx, lease.GetRequest{Key: last})
		require.NoError(t, err)
		require.Equal(
			t,
			before.Record.LeaseUntil,
			after.Record.LeaseUntil,
			"a forbidden key is neither extended nor released",
		)
	})
}

// Another process with the same identity reads a lease's record, and releases the lease through the holder's session.
// Normally, the holder's next session renewal reports the detached key. In the second round, the other process also
// acknowledges the detachment, so the key is never reported. The holder must find its lease lost either way.
func TestSessionHolderLearnsOfReleaseByAnotherProcess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		for i, name := range []string{"reported", "acknowledged by the other process"} {
			ctx := c.within(2 * time.Minute)
			other := c.as("client", 0)
			clock := leasetest.NewManualClock(time.Now())
			h, err := holder.New(c.as("client", 1), holder.Config{Owner: "o", TTL: time.Hour, Clock: clock})
			require.NoError(t, err)
			defer h.Close()
			l, err := h.Acquire(ctx, orderRequest(i).Key)
			require.NoError(t, err)
			var r lease.Record
			c.eventually("the lease is attached", func(ctx context.Context) bool {
				clock.Advance(time.Minute) // only for the holder, so no lease expires
				result, err := other.Get(ctx, lease.GetRequest{Key: l.Key()})
				r = result.Record
				return err == nil && r.Session != 0
			})
			acknowledged := uint64(i) // no detachment in the first round, and that of the release in the second
			_, err = other.RenewSession(ctx, lease.RenewSessionRequest{
				Session:      r.Session,
				Owner:        r.Owner,
				Acknowledged: acknowledged,
				Releases:     []lease.ReleaseRequest{{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch}},
			})
			require.NoError(t, err)
			c.eventually("the lease is lost after a release that is "+name, func(context.Context) bool {
				clock.Advance(time.Minute)
				fenced, ok := errors.AsType[*lease.FencedError](l.Check())
				return ok && fenced.Reason == lease.ReasonLost
			})
		}
	})
}

// A holder has orders/0, orders/1 and orders/2 in one session, and loses its permission for orders/1. Only that lease
// must leave the session, and stop being extended.
func TestRevocationEndsOneLeaseOfSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		ctx := c.within(2 * time.Minute)
		reader := c.as("reader", 0)
		clock := leasetest.NewManualClock(time.Now())
		h, err := holder.New(c.as("worker-1", (c.leader()+1)%3), holder.Config{
			Owner: "worker-1",
			TTL:   time.Hour,
			Clock: clock,
		})
		require.NoError(t, err)
		defer h.Close()
		for i := range 3 {
			_, err := h.Acquire(ctx, orderRequest(i).Key)
			require.NoError(t, err)
		}
		// await lets the holder renew until the condition holds for records, the latest listing of the three keys.
		var records []lease.Record
		await := func(what string, holds func() bool) {
			t.Helper()
			c.eventually(what, func(ctx context.Context) bool {
				clock.Advance(time.Minute) // only for the holder, so no lease expires
				page, err := reader.List(ctx, lease.ListRequest{})
				records = nil
				for _, r := range page.Results {
					records = append(records, r.Record)
				}
				return err == nil && holds()
			})
		}
		await("all leases are attached", func() bool {
			return !slices.ContainsFunc(records, func(r lease.Record) bool { return r.Session == 0 })
		})
		c.write(strings.Replace(policy, `["orders/*"]`, `[orders/0, "orders/2*"]`, 1))
		await("only the permitted leases are extended", func() bool {
			kept, revoked := records[0], records[1]
			return revoked.Session == 0 && kept.Session != 0 && kept.Session == records[2].Session &&
				kept.LeaseUntil > revoked.LeaseUntil.Add(time.Second)
		})
	})
}

// worker-1 may have two sessions. It tries to open more through each node, and must end up with two in total.
func TestSessionQuotaIsClusterWide(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, awaitMetric := startWithQuota(t, "{identities: [worker-1], sessions: 2}")
		for i := range 3 {
			worker := c.as("worker-1", i)
			c.eventually("the quota is reached", func(ctx context.Context) bool {
				_, err := worker.OpenSession(ctx, lease.OpenSessionRequest{Owner: "worker-1", TTL: time.Hour})
				return lease.CodeOf(err) == lease.CodeExhausted
			})
		}
		page, err := c.as("reader", 0).Sessions(c.within(time.Minute), lease.SessionsRequest{})
		require.NoError(t, err)
		require.Len(t, page.Sessions, 2)
		awaitMetric("leasenode_sessions 2")
		reader := c.as("reader", 0)
		c.eventually("the status counts the sessions", func(ctx context.Context) bool {
			status, err := reader.Status(ctx)
			return err == nil && status.Sessions == 2
		})
		awaitMetric(`leasenode_quota_rejections_total{identity="worker-1",quota="sessions"}`)
		openWorkerSession(c, c.as("client", 0)) // another identity is not limited
	})
}

// A session's renewal can carry releases, and those that fail count against the rate quota. Here each renewal carries
// far more failing releases than the quota allows. The session must be renewed all the same, and the renewal of a
// missing session must still report it as lost. Only opening a session is rejected.
func TestRateQuotaSparesSessionRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, awaitMetric := startWithQuota(t, "{identities: [worker-1], requests_per_second: 1, burst: 10}")
		worker := c.as("worker-1", (c.leader()+1)%3)
		ctx := c.within(2 * time.Minute)
		var session lease.RenewSessionRequest
		c.eventually("a session opens", func(ctx context.Context) bool {
			opened, err := worker.OpenSession(ctx, lease.OpenSessionRequest{Owner: "worker-1", TTL: time.Hour})
			session = lease.RenewSessionRequest{Session: opened.Session.ID, Owner: "worker-1"}
			return err == nil
		})
		// These keys were never acquired, so all the releases fail. They also make the request too large for a call
		// stream, on which the client normally sends its calls.
		for i := range lease.MaxBatchRelease {
			session.Releases = append(session.Releases, lease.ReleaseRequest{
				Key:   orderRequest(i).Key,
				Owner: "worker-1",
				Epoch: 1,
			})
		}
		for range 3 {
			_, err := worker.RenewSession(ctx, session)
			require.NoError(t, err)
		}
		awaitMetric(`leasenode_quota_rejections_total{identity="worker-1",quota="` + string(lease.QuotaRate))
		session.Session += 1000 // no such session exists
		_, err := worker.RenewSession(ctx, session)
		require.Equal(t, lease.CodeSessionLost, lease.CodeOf(err))
		c.eventually("opening is limited", func(ctx context.Context) bool {
			_, err := worker.OpenSession(ctx, lease.OpenSessionRequest{Owner: "worker-1", TTL: time.Hour})
			return protocol.RetryAfter(err) > 0
		})
	})
}
