package client

import (
	"reflect"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A holder computes a lease's deadline from the time at which the successful request was sent. A request can therefore
// carry the holder's clock, which the client reads before each attempt.

// reading returns the time of clock, or 0 if it is nil.
func reading(clock lease.Clock) time.Duration {
	if clock == nil {
		return 0
	}
	return clock.Monotonic()
}

// readings returns the current time on each request's clock. The requests of a batch usually all have the same clock,
// so a request reuses the previous request's reading if it can.
func readings(reqs []lease.RenewRequest) []time.Duration {
	all := make([]time.Duration, len(reqs))
	// shared is the previous request's clock, or nil if its type is not comparable, because == would then panic.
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
