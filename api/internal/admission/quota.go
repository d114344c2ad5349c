package admission

import (
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

const (
	// retryDelay is how long a client is told to wait after a rejected watch. A request over the rate limit is told to
	// wait at most this long.
	retryDelay = time.Second
	// pollInterval and pollBurst limit how often a [Waiter] may poll without being charged. A correct client stays
	// below that, because even at the shortest TTL, it polls only every 18 ms.
	pollInterval = 10 * time.Millisecond
	pollBurst    = 4
	// maxDebt limits how long an identity is in debt after its last failure.
	maxDebt = time.Hour
	// gcInterval is how often the buckets of idle identities are dropped.
	gcInterval = time.Minute
	// unlimited is the value of a quota that the policy does not set.
	unlimited = 0
)

// Quotas limits the request rate and the open watches of each identity (authenticated client) on this node. It is safe
// for concurrent use. Its methods do not block, and fail only with a [*lease.ExhaustedError].
//
// Each identity has a token bucket. To "charge" a request is to take a token, or to reject the request if there is
// none. Renewals and releases are normally not charged, so that a quota never costs a client its leases. [Quotas.Owe]
// keeps a client from abusing that.
//
// The other quotas are enforced elsewhere: waiters by the leader's wait queues, and prefixes by the state machine.
type Quotas struct {
	quotaOf func(identity string) access.IdentityQuota
	*metrics

	mu      sync.Mutex
	buckets map[string]*rate.Limiter
	// inDebtUntil has the time at which each identity's debt ends.
	inDebtUntil map[string]time.Time
	collectedAt time.Time      // when collectLocked last dropped idle identities
	watches     map[string]int // the number of open watches, by identity
	waiters     map[Waiter]*openPolls
}

// Waiter identifies one waiting acquire. Its client keeps its position in the queue with a series
// of overlapping calls, which are called polls.
type Waiter struct{ Identity, Key, Owner, RequestID string }

// openPolls counts the polls of a waiter that are in progress, and limits how many are free of
// charge.
type openPolls struct {
	count int
	free  *rate.Limiter
}

// NewQuotas returns a limiter that calls quotaOf for each request, so changes apply immediately.
func NewQuotas(quotaOf func(identity string) access.IdentityQuota) *Quotas {
	l := &Quotas{
		quotaOf:     quotaOf,
		buckets:     map[string]*rate.Limiter{},
		inDebtUntil: map[string]time.Time{},
		watches:     map[string]int{},
		waiters:     map[Waiter]*openPolls{},
	}
	l.metrics = newMetrics(func() map[string]int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return maps.Clone(l.watches)
	})
	return l
}

// Request admits one request.
func (l *Quotas) Request(identity string) error {
	q := l.quotaOf(identity)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.chargeLocked(identity, q)
}

// Owe records that n renewals or releases, which were not charged, have failed. Otherwise a client could flood the
// cluster with failing requests for free.
//
// The failures put the identity "in debt" for as long as its quota takes to admit n requests. At 10 requests per
// second, 50 failures add 5 s. During that time, package api first looks up the lease of each renewal or release, and
// charges the request if it cannot succeed.
func (l *Quotas) Owe(identity string, n int) {
	q := l.quotaOf(identity)
	if q.RequestsPerSecond == unlimited {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.collectLocked()
	outstanding := max(0, time.Until(l.inDebtUntil[identity]))
	added := time.Duration(n) * time.Second / time.Duration(q.RequestsPerSecond)
	l.inDebtUntil[identity] = time.Now().Add(min(outstanding+added, maxDebt))
}

// InDebt reports whether the identity has failures to pay for: see [Quotas.Owe].
func (l *Quotas) InDebt(identity string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	until, ok := l.inDebtUntil[identity]
	return ok && time.Now().Before(until)
}

// Poll admits one poll. The caller must call done when it ends. A poll that overlaps another of
// the same waiter is free: rejecting it would cost the waiter its position.
func (l *Quotas) Poll(w Waiter) (done func(), err error) {
	q := l.quotaOf(w.Identity)
	l.mu.Lock()
	defer l.mu.Unlock()

	open, err := l.chargePollLocked(w, q)
	if err != nil {
		return nil, err
	}
	open.count++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		open.count--
		if open.count == 0 {
			delete(l.waiters, w)
		}
	}, nil
}

// chargePollLocked charges a poll of w, unless it is free. It returns the record of the open polls of w.
func (l *Quotas) chargePollLocked(w Waiter, q access.IdentityQuota) (*openPolls, error) {
	open, overlaps := l.waiters[w]
	if overlaps {
		isFree := open.free.Allow()
		if isFree {
			return open, nil
		}
	}
	if err := l.chargeLocked(w.Identity, q); err != nil {
		return nil, err
	}
	if !overlaps {
		open = &openPolls{free: rate.NewLimiter(rate.Every(pollInterval), pollBurst)}
		l.waiters[w] = open
	}
	return open, nil
}

// Watch admits one watch, which also counts as a request. The caller must call done when it ends.
func (l *Quotas) Watch(identity string) (done func(), err error) {
	q := l.quotaOf(identity)
	l.mu.Lock()
	defer l.mu.Unlock()

	if q.Watches > 0 && l.watches[identity] >= q.Watches {
		return nil, &lease.ExhaustedError{
			Quota:      lease.QuotaWatches,
			Resource:   "watches of this identity on this node",
			Limit:      uint64(q.Watches),
			RetryAfter: retryDelay,
		}
	}

	if err := l.chargeLocked(identity, q); err != nil {
		return nil, err
	}
	l.watches[identity]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.watches[identity]--
		if l.watches[identity] == 0 {
			delete(l.watches, identity)
		}
	}, nil
}

// chargeLocked takes a token from the identity's bucket, or returns an error if it is empty.
func (l *Quotas) chargeLocked(identity string, q access.IdentityQuota) error {
	allowed := true
	if q.RequestsPerSecond != unlimited {
		allowed = l.bucketLocked(identity, q).Allow()
	}
	if allowed {
		l.countAdmitted(identity)
		return nil
	}
	return &lease.ExhaustedError{
		Quota:      lease.QuotaRate,
		Resource:   "requests per second of this identity on this node",
		Limit:      uint64(q.RequestsPerSecond),
		RetryAfter: retryAfterRateLimit(q),
	}
}

// retryAfterRateLimit returns the time to refill an empty bucket, up to a second: 0.5 s for a burst of 5 at 10 requests
// per second. If rejected callers waited only for the next token, they would all return together to compete for it.
func retryAfterRateLimit(q access.IdentityQuota) time.Duration {
	tokens := min(q.Burst, q.RequestsPerSecond)
	refill := retryDelay * time.Duration(tokens) / time.Duration(q.RequestsPerSecond)
	return max(refill, time.Millisecond)
}

// collectLocked drops full buckets and paid debts, at most once per gcInterval.
func (l *Quotas) collectLocked() {
	if time.Since(l.collectedAt) >= gcInterval {
		l.collectedAt = time.Now()
		maps.DeleteFunc(l.buckets, func(_ string, b *rate.Limiter) bool { return b.Tokens() >= float64(b.Burst()) })
		maps.DeleteFunc(l.inDebtUntil, func(_ string, until time.Time) bool { return until.Before(l.collectedAt) })
	}
}

// bucketLocked returns the identity's token bucket. It starts a new one if the quota has changed.
func (l *Quotas) bucketLocked(identity string, q access.IdentityQuota) *rate.Limiter {
	l.collectLocked()
	b := l.buckets[identity]
	limit := rate.Limit(q.RequestsPerSecond)
	matchesQuota := b != nil && b.Limit() == limit && b.Burst() == q.Burst
	if !matchesQuota {
		b = rate.NewLimiter(limit, q.Burst)
		l.buckets[identity] = b
	}
	return b
}
