package integration_test

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Removing a CA disconnects its nodes and clients. Those of the other CA stay connected.
func TestCARemovalClosesConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newPolicyCluster(t, 3)

		// n3 and one client get certificates from a second CA. At first, both CA files have both CAs.
		revoked := newAuthority(t)
		trusted := filepath.Join(c.authority.dir, certs.CAFile)
		revokedCA := filepath.Join(revoked.dir, certs.CAFile)
		revokedPeer := revoked.files("n3", "127.0.0.1")
		revokedClient := revoked.files("reader")
		kept := read(t, trusted)
		both := slices.Concat(kept, read(t, revokedCA))
		write(t, trusted, both)
		write(t, revokedCA, both)
		withPolicy := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			withPolicy(cfg, deps)
			if cfg.ID == "n3" {
				cfg.PeerTLS = revokedPeer
			}
		}
		c.startAll()
		reader := c.with(revokedClient, 0) // a client of the second CA, at n1
		throughPeer := c.as("reader", 2)   // a client of the first CA, at n3
		admin := c.dial(0, 1)
		for _, store := range []*client.Client{reader, throughPeer} {
			c.eventually("the client is served", func(ctx context.Context) bool { return calls()["get"](ctx, store) == nil })
		}
		revokedWatch := c.watchByHTTP(revokedClient)
		trustedWatch := c.watchByHTTP(c.authority.files("reader"))

		// Remove the second CA.
		write(t, trusted, kept)
		if events, err := io.ReadAll(revokedWatch); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the revoked client's watch ended with %v after %q, want a closed connection", err, events)
		}
		for name, store := range map[string]*client.Client{"client": reader, "node": throughPeer} {
			c.eventually("the revoked "+name+" gets no response", func(context.Context) bool {
				return errors.Is(calls()["get"](c.within(time.Second), store), lease.ErrUnavailable)
			})
		}
		c.eventually("the others do not reach the revoked node", func(ctx context.Context) bool {
			// A member has no Policy in the status if it has not responded.
			status, err := admin.Status(ctx)
			return err == nil && len(status.Members) == 3 && status.Members[0].Healthy && status.Members[2].Policy == ""
		})

		// The trusted watch must still be open, and so end cleanly when its node stops.
		c.Stop(0)
		if _, err := io.ReadAll(trustedWatch); err != nil {
			t.Errorf("the trusted client was disconnected: %v", err)
		}
	})
}

// watchByHTTP returns the events of a watch at the first node.
func (c *policyCluster) watchByHTTP(files tlsfiles.Files) io.Reader {
	c.t.Helper()
	store := c.httpStoreWith(files, 0)
	return beginWatch(c.within(2*time.Minute), c.t, store.client, store.base+"/v1/watch")
}

// skippingClock is a clock that a test moves ahead.
type skippingClock struct {
	lease.Clock
	skipped atomic.Int64
}

func (c *skippingClock) Monotonic() time.Duration {
	return c.Clock.Monotonic() + time.Duration(c.skipped.Load())
}

// A holder whose renewals are denied fences itself before the key can be granted again.
func TestHolderWithoutPermissionFencesBeforeExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const ttl = time.Hour
		c := newPolicyCluster(t, 1)
		clock := &skippingClock{Clock: c.clock}
		c.pauseClock()
		c.startAll()
		h, err := holder.New(c.as("worker-1", 0), holder.Config{Owner: "worker-1", TTL: ttl, Clock: clock})
		require.NoError(t, err)
		defer h.Close()
		held, err := h.Acquire(c.within(time.Minute), "orders/7")
		require.NoError(t, err)

		// Remove the holder from the policy.
		hash := c.policies()[0]
		c.write(strings.Replace(policy, "worker-1", "worker-9", 1))
		c.eventually("the node has the new policy", func(context.Context) bool { return c.policies()[0] != hash })
		if err := held.Renew(c.within(time.Minute)); lease.CodeOf(err) != lease.CodeForbidden {
			t.Errorf("Renew() = %v, want it denied", err)
		}

		// acquireAfter advances the clocks of both the holder and the cluster, and lets another owner try to acquire
		// the key.
		acquireAfter := func(d time.Duration) error {
			clock.skipped.Add(int64(d))
			require.NoError(t, c.advance(c.within(time.Minute), d))
			_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "other", TTL: ttl})
			return err
		}
		if err := acquireAfter(ttl - time.Millisecond); lease.CodeOf(err) != lease.CodeHeld || held.Held() {
			t.Errorf("just before expiry: Acquire() = %v, Check() = %v, want held and fenced", err, held.Check())
		}
		if err := acquireAfter(time.Millisecond); err != nil {
			t.Errorf("Acquire() at expiry: %v", err)
		}
	})
}
