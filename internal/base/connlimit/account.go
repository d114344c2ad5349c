package connlimit

import (
	"time"
)

const (
	// An address is quiet while it uses less than quietCores of CPU, with bursts of up to quietBurst.
	// That is enough for health probes. A quiet address may overdraw the total, so that a few expensive
	// handshakes of others do not make it wait for seconds.
	quietCores = 0.002
	quietBurst = 50 * time.Millisecond
)

// account is the part of a budget for one address.
type account struct {
	bucket
	quiet       bucket // has a positive balance while the address is quiet
	urgentQueue queue  // for starting connections
	normalQueue queue  // for all others
}

// newAccount returns a full account in a budget of that many cores.
func newAccount(budgetCores float64) *account {
	a := &account{
		bucket: newBucket(shareOf(budgetCores), shareOf(burst)),
		quiet:  newBucket(quietCores, quietBurst),
	}
	a.urgentQueue.account = a
	a.normalQueue.account = a
	return a
}

func (a *account) charge(now time.Time, cost time.Duration) {
	a.take(now, cost)
	a.quiet.take(now, cost)
	// Limit the debt of this bucket, so that an address is quiet again 250 s (burst/quietCores) after a flood.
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
