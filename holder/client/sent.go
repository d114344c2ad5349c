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

// readings returns the time of each request's clock. Adjacent requests with the same clock
// share a reading.
func readings(reqs []lease.RenewRequest) []time.Duration {
	all := make([]time.Duration, len(reqs))
	var shared lease.Clock // that of the previous request, if comparing it cannot panic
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
