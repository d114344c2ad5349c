package connlimit

import (
	"time"
)

// A [budget] limits the CPU time that unauthenticated connections can use, both in total and for each remote address.
// This file has the part for one address.

// An address is "quiet" while it uses as little CPU time as a health probe does: less than quietCores (2 ms per
// second), with bursts of up to quietBurst. A quiet address may overdraw the budget's total. Otherwise a few expensive
// handshakes from other addresses would make a probe wait for seconds.
const (
	quietCores = 0.002
	quietBurst = 50 * time.Millisecond
)

// account is the part of a budget for one address.
type account struct {
	bucket        // the CPU time that the address may still use
	quiet  bucket // is charged too, but refills slowly; its balance is positive while the address is quiet

	// Work that cannot be paid for yet waits in one of these.
	urgentQueue queue // for connections in the first steps of their handshake
	normalQueue queue // for all others
}

// newAccount returns a full account. It gets three quarters of the budget's rate, and of its burst.
func newAccount(budgetCores float64) *account {
	a := &account{
		bucket: newBucket(threeQuartersOf(budgetCores), threeQuartersOf(burst)),
		quiet:  newBucket(quietCores, quietBurst),
	}
	a.urgentQueue.account = a
	a.normalQueue.account = a
	return a
}

func (a *account) charge(now time.Time, cost time.Duration) {
	a.take(now, cost)
	a.quiet.take(now, cost)
	// A flood puts the quiet bucket deep into debt. Limit that to burst (500 ms), which takes 250 s to earn back at
	// 2 ms per second. The address then counts as quiet again.
	a.quiet.balance = max(a.quiet.balance, -burst)
}

func (a *account) isQuiet(now time.Time) bool { return a.quiet.balanceAt(now) > 0 }

// bucket is a token bucket of CPU time. It can be overdrawn, because some costs are known only afterwards.
type bucket struct {
	cores    float64 // the refill rate, in seconds of CPU time per second
	capacity time.Duration
	balance  time.Duration // as of updated
	updated  time.Time
}

func newBucket(cores float64, capacity time.Duration) bucket {
	return bucket{cores: cores, capacity: capacity, balance: capacity, updated: time.Now()}
}

func (b *bucket) balanceAt(now time.Time) time.Duration {
	earned := now.Sub(b.updated).Seconds() * b.cores
	return time.Duration(min(b.balance.Seconds()+earned, b.capacity.Seconds()) * float64(time.Second))
}

func (b *bucket) take(now time.Time, cost time.Duration) {
	b.balance = b.balanceAt(now) - cost
	b.updated = now
}
