package eventlog

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// BenchmarkExpiryIndex measures the memory of a million leases with keys of 44 bytes, and a
// renewal.
func BenchmarkExpiryIndex(b *testing.B) {
	const leases = 1_000_000
	key := func(i int) string { return fmt.Sprintf("orgs/organization-1/tenants/tenant-%09d", i) }
	before := heap()
	x := newExpiryIndex()
	until := func(i, round int) lease.Instant {
		return lease.Instant(time.Duration(i*7919%leases+round*leases) * time.Microsecond)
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
