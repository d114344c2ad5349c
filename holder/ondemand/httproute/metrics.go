package httproute

import (
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder"
)

// Metrics is a snapshot of a router for monitoring. Package holdermetrics exports it to Prometheus.
type Metrics struct {
	// OwnerWait has the time from the arrival of a request until it was sent to its owner, or the router
	// gave up. It excludes requests for keys that this replica was serving, and counts a forwarded
	// request when its response ends.
	OwnerWait holder.Histogram
}

// Metrics returns a snapshot. See also [ondemand.Replica.Metrics].
func (rt *Router[T]) Metrics() Metrics {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	waits := rt.waits
	waits.Buckets = maps.Clone(waits.Buckets)
	return Metrics{OwnerWait: waits}
}

func newWaits() holder.Histogram {
	buckets := map[time.Duration]uint64{}
	for bound := time.Millisecond; bound < time.Minute; bound *= 2 {
		buckets[bound] = 0
	}
	return holder.Histogram{Buckets: buckets}
}

func (rt *Router[T]) observeWait(d time.Duration) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.waits.Count++
	rt.waits.Sum += d
	for bound := range rt.waits.Buckets {
		if d <= bound {
			rt.waits.Buckets[bound]++
		}
	}
}
