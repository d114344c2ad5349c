package eventlog

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// BenchmarkExpiryIndex fills the index with a million leases whose keys have 44 bytes. It reports the memory for each
// lease, and the time to renew one.
func BenchmarkExpiryIndex(b *testing.B) {
	const leases = 1_000_000
	key := func(i int) string { return fmt.Sprintf("orgs/organization-1/tenants/tenant-%09d", i) }
	before := heap()
	x := newExpiryIndex()
	// until returns the expiry of lease i in a round of renewals. Each round is later than the previous round, and
	// within it, multiplying by a prime shuffles the leases.
	until := func(i, round int) lease.Instant {
		const prime = 7919
		return lease.Instant(time.Duration(i*prime%leases+round*leases) * time.Microsecond)
	}
	for i := range leases {
		x.schedule(&lease.Record{Key: key(i), LeaseUntil: until(i, 1)})
	}
	each := float64(heap()-before) / leases
	for i := 0; b.Loop(); i++ {
		k := key(i % leases)
		round := i/leases + 1
		x.update(RecordChange{
			Before: &lease.Record{Key: k, Epoch: 1, LeaseUntil: until(i%leases, round)},
			After:  &lease.Record{Key: k, Epoch: 1, LeaseUntil: until(i%leases, round+1)},
		}, 0)
	}
	b.ReportMetric(each, "B/lease")
	runtime.KeepAlive(x)
}

func heap() uint64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}
