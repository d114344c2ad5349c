package integration_test

import (
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// BenchmarkReadByHTTP compares what a call costs by HTTP and by gRPC, client and node together. A stale
// read is answered by the node alone, so nearly all of it is what the protocol takes.
func BenchmarkReadByHTTP(b *testing.B) {
	c := newCluster(b, 1)
	addrs := c.APIs
	c.startAll()
	for _, by := range []struct {
		name  string
		store lease.Store
	}{{"gRPC", c.dial()}, {"HTTP", byHTTP(b, addrs[0])}} {
		b.Run(by.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := by.store.Get(b.Context(), lease.GetRequest{Key: "orders/7", Consistency: lease.Stale}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
