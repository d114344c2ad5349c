package client

import (
	"reflect"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// reading returns the time of clock, or 0 if it is nil.
func reading(clock lease.Clock) time.Duration {
	if clock == nil {
		return 0
	}
	return clock.Monotonic()
}

// readings returns the current time on each request's clock, as the send times of a batch. The requests usually
// all have the same clock, so adjacent ones share a reading.
func readings(reqs []lease.RenewRequest) []time.Duration {
	all := make([]time.Duration, len(reqs))
	// shared is the previous request's clock. It is nil if that clock is not comparable, because == would panic.
	var shared lease.Clock
	for i, req := range reqs {
		if shared != nil && req.Clock == shared {
			all[i] = all[i-1]
			continue
		}
		all[i] = reading(req.Clock)
		shared = nil
		if reflect.ValueOf(req.Clock).Comparable() {
			shared = req.Clock
		}
	}
	return all
}
