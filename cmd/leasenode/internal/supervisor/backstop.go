package supervisor

import "time"

// backstop is the counterpart of [deadline] in the lock process. If the guard hangs, lock has to kill the
// command itself, and backstop decides when.
type backstop struct {
	wait      time.Duration // how long the guard has after the deadline
	heldUntil time.Duration // the last deadline sent to the guard
}

// record notes how much lease time lock has reported to the guard. The caller must read the clock before the lease, so
// that now+remaining is never too late.
func (b *backstop) record(now, remaining time.Duration) {
	if remaining > 0 {
		b.heldUntil = now + remaining
	}
}

// left returns how long to wait for the guard when lock notices the fence at now.
//
// The wait counts from the lease's deadline, as the guard's grace period does. Lock can notice the fence long before
// that deadline, after an eviction, or long after it, if lock itself was suspended.
func (b *backstop) left(now time.Duration) time.Duration {
	return max(0, b.heldUntil+b.wait-now)
}

// leftAfterLoss is left for a lease that the cluster has already ended. The wait counts from now at the latest.
func (b *backstop) leftAfterLoss(now time.Duration) time.Duration { return min(b.left(now), b.wait) }
