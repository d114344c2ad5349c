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
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// TestConnectionsEndWithTheirCA takes out the CA of a node and of clients that are connected. Those
// of the other CA keep their connections.
func TestConnectionsEndWithTheirCA(t *testing.T) {
	t.Parallel()
	c, revoked := newPoliced(t, 3), newAuthority(t)
	trusted, theirs := filepath.Join(c.authority.dir, certs.CAFile), filepath.Join(revoked.dir, certs.CAFile)
	ofPeer, ofClient, kept := revoked.files("n3", "127.0.0.1"), revoked.files("reader"), read(t, trusted)
	both := slices.Concat(kept, read(t, theirs))
	write(t, trusted, both)
	write(t, theirs, both)
	policed := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		policed(cfg, deps)
		if cfg.ID == "n3" {
			cfg.PeerTLS = ofPeer
		}
	}
	c.startAll()
	reader, throughPeer, admin := c.with(ofClient, 0), c.as("reader", 2), c.dial(0, 1)
	for _, store := range []*client.Client{reader, throughPeer} {
		c.eventually("it is served", func(ctx context.Context) bool { return calls()["get"](ctx, store) == nil })
	}
	ending, staying := c.watchByHTTP(ofClient), c.watchByHTTP(c.authority.files("reader"))

	write(t, trusted, kept)
	if events, err := io.ReadAll(ending); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the watch of the revoked client: %v, after %q", err, events)
	}
	for name, store := range map[string]*client.Client{"client": reader, "node": throughPeer} {
		c.eventually("the revoked "+name+" gets no answer", func(context.Context) bool {
			return errors.Is(calls()["get"](c.within(time.Second), store), lease.ErrUnavailable)
		})
	}
	c.eventually("the others do not reach the revoked node", func(ctx context.Context) bool {
		status, err := admin.Status(ctx)
		return err == nil && len(status.Members) == 3 && status.Members[0].Healthy && status.Members[2].Policy == ""
	})
	c.Stop(0)
	if _, err := io.ReadAll(staying); err != nil {
		t.Errorf("the connection of the other client was cut: %v", err)
	}
}

// watchByHTTP returns the events of a watch at the first node.
func (c *policedCluster) watchByHTTP(files tlsfiles.Files) io.Reader {
	c.t.Helper()
	store := c.byHTTPWith(files, 0)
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

// TestAHolderWithoutPermissionFencesFirst holds that a holder whose renewals are forbidden stops before
// its lease ends, and that nobody else gets the key before that end.
func TestAHolderWithoutPermissionFencesFirst(t *testing.T) {
	t.Parallel()
	const ttl = time.Hour
	c, clock := newPoliced(t, 1), &skippingClock{Clock: holder.NewClock()}
	c.stopClock()
	c.startAll()
	h, err := holder.New(c.as("worker-1", 0), holder.Config{Owner: "worker-1", TTL: ttl, Clock: clock})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	held, err := h.Acquire(c.within(time.Minute), "orders/7")
	if err != nil {
		t.Fatal(err)
	}
	hash := c.policies()[0]
	c.write(strings.Replace(policy, "worker-1", "worker-9", 1))
	c.eventually("the node has the new policy", func(context.Context) bool { return c.policies()[0] != hash })
	if err := held.Renew(c.within(time.Minute)); lease.CodeOf(err) != lease.CodeForbidden {
		t.Errorf("the next renewal: %v", err)
	}
	acquireAfter := func(d time.Duration) error {
		clock.skipped.Add(int64(d))
		if err := c.advance(c.within(time.Minute), d); err != nil {
			t.Fatal(err)
		}
		_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "other", TTL: ttl})
		return err
	}
	if err := acquireAfter(ttl - time.Millisecond); lease.CodeOf(err) != lease.CodeHeld || held.Held() {
		t.Errorf("just before the end, another owner: %v; the holder: %v", err, held.Check())
	}
	if err := acquireAfter(time.Millisecond); err != nil {
		t.Errorf("at the end: %v", err)
	}
}
