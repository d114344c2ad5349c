package browsertest

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The table shows 2,000 leases with long keys that differ only at the end, so that end must stay visible, even on a
// phone. One lease is renewed every second, and must be labeled "renewing". The bars of the others must shrink.
func TestLongNamesAndRenewalsAreReadable(t *testing.T) {
	const keys, workers, ttl = 2000, 50, 5 * time.Minute
	c := start(t)
	key := func(i int) string {
		return fmt.Sprintf("production/eu-west-1/organizations/3f2b8c1e-77aa-4c0d-9d41-5be0a1c9e2f4/shards/%04d", i)
	}
	const owner = "tenant-router.payments.svc.cluster.local/tenant-router-6f9c7d58b4-4kq2x"
	var joined sync.WaitGroup
	for first := range workers {
		joined.Go(func() {
			for i := first; i < keys; i += workers {
				c.acquire(lease.AcquireRequest{Key: key(i), Owner: owner, TTL: ttl})
			}
		})
	}
	joined.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer joined.Wait()
	defer cancel()
	joined.Go(func() {
		c.renew(ctx, []lease.RenewRequest{{Key: key(1), Owner: owner, Epoch: 1, TTL: ttl}}, time.Second)
	})
	for _, s := range []screen{desktop(), phone()} {
		t.Run(s.name, func(t *testing.T) {
			p := open(t, c.urls[0], s)
			p.goTo("#/leases")
			p.awaitText(".count", "2,000 leases")
			p.awaitText(".rows", "renewing")
			p.await("the ends of all names are visible", `(() => {
				const cells = [...document.querySelectorAll('.rows .name')];
				const rightEdge = (element) => element.getBoundingClientRect().right;
				return cells.length > 0 && cells.every((cell) => rightEdge(cell.lastChild) <= rightEdge(cell));
			})()`)
			// A bar that is no longer full has a transform such as "scaleX(0.98)".
			p.await("a lease without renewals runs down",
				`[...document.querySelectorAll('.left .bar i')].some(i => i.style.transform.includes('(0.'))`)
			if *screenshots != "" {
				p.screenshot(filepath.Join(*screenshots, "long-names-"+s.name+".png"))
			}
		})
	}
}
