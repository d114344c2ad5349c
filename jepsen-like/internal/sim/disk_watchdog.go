package sim

import (
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// A node's storage has a watchdog, which makes the node exit if a write hangs for a minute. The watchdog measures that
// time by counting ticks. In production, a timer sends them all the time. In the simulation, this file sends them, and
// only while the disk hangs.

const (
	watchdogInterval = 100 * time.Millisecond // between ticks, as in production
	minWatchdogTicks = 2                      // for each hang, even if the disk heals sooner
)

// watchdogTickLoop ticks proc's watchdog until shortly after the disk has healed. [machine.applyDiskLocked] starts it
// when the disk hangs, and sets proc.tickingWatchdog so that only one loop runs.
func (proc *process) watchdogTickLoop() {
	ticker := time.NewTicker(watchdogInterval)
	defer ticker.Stop()
	for ticks := 0; ticks < minWatchdogTicks || proc.drive.is(faults.DiskHanging); ticks++ {
		select {
		case <-proc.ctx.Done():
			return
		case now := <-ticker.C:
			select {
			case proc.watchdogTicks <- now:
			default: // the watchdog is not running
			}
		}
	}
	proc.tickingWatchdog.Store(false)
}
