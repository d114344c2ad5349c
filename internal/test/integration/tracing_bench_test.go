package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// BenchmarkAcquire measures an acquire from the client to its answer, at a node without a
// collector, at one with a collector whose client is not traced, and with a span for each. All
// of it is in this process, the client too. One caller at a time makes the allocations
// repeatable.
func BenchmarkAcquire(b *testing.B) {
	for _, c := range []struct {
		name      string
		collector bool
		parent    string
	}{{"off", false, ""}, {"untraced", true, ""}, {"traced", true, sampled}} {
		b.Run(c.name, func(b *testing.B) {
			r := startReceiver(b) // stopped after the cluster
			nodes := newCluster(b, 1)
			if c.collector {
				nodes.change = func(cfg *node.Config, _ *node.Deps) { cfg.OTLPEndpoint = r.endpoint }
			}
			nodes.startAll()
			var options []client.Option
			if c.parent != "" {
				options = append(options, client.WithTraceparent(func(context.Context) string { return c.parent }))
			}
			store, err := nodetest.Dial(nodes.APIs, options...)
			if err != nil {
				b.Fatal(err)
			}
			defer store.Close()
			acquireEach(b, store)
		})
	}
}

func acquireEach(b *testing.B, store lease.Store) {
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		req := lease.AcquireRequest{Key: fmt.Sprintf("k%d", i), Owner: "o", TTL: time.Minute}
		if _, err := store.Acquire(b.Context(), req); err != nil {
			b.Fatal(err)
		}
	}
}
