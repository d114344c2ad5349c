package browsertest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// services is realistic sample data: keys, and the replicas that share them.
var services = []struct {
	prefix         string
	keys, replicas string // separated by white space
	ttl            time.Duration
}{
	{
		prefix: "tenants/",
		keys: `acme-corp aurora-health bluepeak brightwater cedar-finance contoso delta-freight evergreen fabrikam
			fernwood globex greenline harbor-logistics highland-bank initech ironbridge juniper-media
			kestrel-air lakeside-clinic lumen-energy maplewood meridian-law northwind oakridge octan
			orchard-foods pinnacle quartz-mining riverside-schools sable-insurance silverlake stark-industries
			summit-retail tailspin umbra-labs vandelay wayfarer westbrook wonka yellowstone-parks zephyr-travel`,
		replicas: "tenant-router-6f9c7-4kq2x tenant-router-6f9c7-8wz5m tenant-router-6f9c7-tn7vd",
		ttl:      30 * time.Second,
	},
	{
		prefix:   "orders/shard-",
		keys:     numbers(64),
		replicas: "orders-0 orders-1 orders-2 orders-3",
		ttl:      15 * time.Second,
	},
	{
		prefix:   "search/partition-",
		keys:     numbers(96),
		replicas: "indexer-eu-1 indexer-eu-2 indexer-eu-3 indexer-us-1 indexer-us-2",
		ttl:      20 * time.Second,
	},
	{
		prefix: "cron/",
		keys: `billing-export cleanup-sessions close-books compact-logs currency-rates expire-trials mail-digest
			nightly-report reindex-catalog renew-certificates rotate-keys sitemap sync-crm usage-rollup
			warm-caches`,
		replicas: "cron-runner-a cron-runner-b",
		ttl:      60 * time.Second,
	},
	{
		prefix:   "leader/",
		keys:     "billing-worker cluster-autoscaler payments-outbox scheduler webhook-dispatcher",
		replicas: "ctl-01 ctl-02 ctl-03",
		ttl:      10 * time.Second,
	},
	{
		prefix:   "cameras/",
		keys:     numbers(120),
		replicas: "recorder-north recorder-south recorder-west",
		ttl:      45 * time.Second,
	},
}

// numbers returns n names: "000 001 002 ...".
func numbers(n int) string {
	var all strings.Builder
	for i := range n {
		fmt.Fprintf(&all, "%03d ", i)
	}
	return all.String()
}

// populate acquires the services' keys and renews them until the test ends. Every ninth key has a
// previous owner.
func (c cluster) populate() {
	c.T.Helper()
	ctx, cancel := context.WithCancel(c.T.Context())
	var renewing sync.WaitGroup
	c.T.Cleanup(func() { cancel(); renewing.Wait() })
	for _, s := range services {
		replicas := strings.Fields(s.replicas)
		var held []lease.RenewRequest
		for i, name := range strings.Fields(s.keys) {
			// The arithmetic only scatters the keys over the replicas, in the same way at each run.
			owner := i*7 + i/5
			r := lease.AcquireRequest{
				Key:   s.prefix + name,
				Owner: replicas[owner%len(replicas)],
				TTL:   s.ttl,
				Attributes: map[string]string{
					"addr": fmt.Sprintf("10.4.%d.%d:8443", len(replicas), 10+i%len(replicas)),
					"zone": "eu-west-1" + string(rune('a'+i%3)),
				},
			}
			if i%9 == 4 {
				before := r
				before.Owner = replicas[(owner+1)%len(replicas)]
				c.release(c.acquire(before))
			}
			record := c.acquire(r)
			held = append(held, lease.RenewRequest{Key: record.Key, Owner: record.Owner, Epoch: record.Epoch, TTL: s.ttl})
		}
		renewing.Go(func() { c.renew(ctx, held, s.ttl/3) })
	}
}

func (c cluster) renew(ctx context.Context, held []lease.RenewRequest, interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			_, _ = c.c.BatchRenew(ctx, held) // tests make some renewals fail
		}
	}
}
