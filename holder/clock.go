package holder

import (
	"github.com/leasenode/leasenode/holder/internal/clock"
	"github.com/leasenode/leasenode/lease"
)

// NewClock returns the default clock of a [Holder]. It is monotonic, is not affected by changes to
// the wall clock, and keeps running while the machine is suspended:
//
//   - Linux: CLOCK_BOOTTIME.
//   - macOS: CLOCK_MONOTONIC, which includes sleep.
//   - Windows: the time since boot, with a resolution of 16 ms or better.
//   - Other systems: Go's monotonic clock, which may not include sleep. If it does not, only the
//     epoch protects the resource after a suspend.
//
// No clock detects a hypervisor pause or a restored VM snapshot.
func NewClock() lease.Clock { return clock.New() }
