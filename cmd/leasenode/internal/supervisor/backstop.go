package supervisor

import "time"

// backstop protects against a guard that hangs. "leasenode lock" holds the lease, and a child process, the guard, runs
// the user's command and kills it after the lease's [deadline]. If the guard fails to, lock has to kill the command
// itself, and backstop decides when.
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
// The wait counts from the lease's deadline, as the guard's grace period does. With a deadline at 14 s and a wait of
// 2 s, the guard has until 16 s. That holds whether lock notices the fence at 11 s, as after an eviction, or only at
// 20 s, because lock itself was suspended.
func (b *backstop) left(now time.Duration) time.Duration {
	return max(0, b.heldUntil+b.wait-now)
}

// leftAfterLoss is like [backstop.left], for a lease that the cluster has already ended. Another owner may be running,
// so the result is at most b.wait, even if the deadline is still ahead.
func (b *backstop) leftAfterLoss(now time.Duration) time.Duration { return min(b.left(now), b.wait) }
