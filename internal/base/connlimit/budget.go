package connlimit

import (
	"container/list"
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// A budget limits the CPU time that untrusted connections can make the process spend. The [meter] of each
// connection calls it.
//
// Before a connection does any work, such as a read, it pays the estimated cost with spend. It pays from two
// token buckets: the account of its address, and the total of the budget. If either balance is too low, the
// work waits in a queue of that account, and the accounts take turns. A connection that becomes trusted gets a
// refund.
//
// For example, a budget of 0.1 cores earns 100 ms of CPU time per second, and each account three quarters of
// that. If a piece of work costs 1 ms, one address can do 75 per second, and all addresses together 100.
//
// The cost of a step of a TLS handshake is known only afterwards. So the step takes one of a few slots, and is
// charged the measured time when it releases that slot. A balance can therefore become negative, and the number
// of slots limits how far.
//
// Two kinds of caller may go into debt: a "starting" connection, which is within its first few steps, and a
// "quiet" address, which uses almost no CPU. Work proceeds if the balances are above these floors:
//
//	                          account          total
//	normally                  0                0
//	a starting connection     -startingCredit  -startingCredit
//	an address that is quiet  as above         -overdraft

const (
	// burst is the CPU time that an idle budget saves up: enough for a few hundred handshakes.
	burst = 500 * time.Millisecond
	// startingCredit is how far connections in the stage [starting] may overdraw a budget. On a slow
	// node, the first step of a handshake can empty the budget. Without credit, the next step would
	// wait until the connection times out, and so would every retry.
	startingCredit = maxMeasuredCost
	// refillInterval is how often an exhausted budget serves its queues.
	refillInterval = 5 * time.Millisecond
	// An address is quiet while it uses less than quietCores of CPU, with bursts of up to quietBurst.
	// That is enough for health probes. A quiet address may overdraw the total, so that a few expensive
	// handshakes of others do not make it wait for seconds.
	quietCores = 0.002
	quietBurst = 50 * time.Millisecond
	// maxAddresses limits the addresses that are remembered. A caller with more addresses gets fresh accounts,
	// but is still limited by the total.
	maxAddresses = 16384
)

// stage is the progress of an untrusted connection, which decides its place in the queues.
type stage int

const (
	// An arriving connection has not been granted any work yet.
	arriving stage = iota
	// A starting connection is within its first few steps, and goes ahead of the other stages. A valid caller
	// needs about 20 reads and writes to authenticate, and would time out if it queued behind a flood for each.
	starting
	// An overdue connection has had enough steps or time to authenticate, but is still untrusted.
	overdue
)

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

// work is something that a connection has to pay for.
type work struct {
	address string
	stage   stage
	cost    time.Duration
	// needsSlot is set for a step of a handshake. Its cost cannot be estimated, because the remote side chooses
	// the algorithms and the certificates.
	needsSlot bool
}

// waiter is work in a queue. granted is closed when the work may proceed.
type waiter struct {
	work
	granted chan struct{}
}

// account is the part of a budget for one address.
type account struct {
	bucket
	quiet  bucket // has a positive balance while the address is quiet
	urgent queue  // for starting connections
	normal queue  // for all others
}

func (a *account) isQuiet(now time.Time) bool { return a.quiet.balanceAt(now) > 0 }

// queue holds waiters of one account.
type queue struct {
	account *account
	// arrivals has the waiters in the stage [arriving], and others has the rest. Both are oldest first.
	arrivals, others list.List
	// ringEntry is the queue's element in budget.urgent or budget.normal. Invariant: it is nil if and only if there
	// are no waiters.
	ringEntry *list.Element
	// lastCandidate is the index of the candidate that chooseWaiter chose last.
	lastCandidate int
}

func (q *queue) listFor(s stage) *list.List {
	if s == arriving {
		return &q.arrivals
	}
	return &q.others
}

// chooseWaiter returns the waiter to serve next. q must not be empty.
//
// It rotates between the oldest arrival, the newest arrival and the oldest other waiter. In a long queue, every
// caller would time out before it reached the front, so serving the newest lets at least some succeed.
func (q *queue) chooseWaiter() *list.Element {
	candidates := [...]*list.Element{q.arrivals.Front(), q.arrivals.Back(), q.others.Front()}
	for {
		q.lastCandidate = (q.lastCandidate + 1) % len(candidates)
		if next := candidates[q.lastCandidate]; next != nil {
			return next
		}
	}
}

// budget shares CPU time between addresses, which take turns. It is safe for concurrent use. Its
// timer runs only while something waits, so it needs no Close.
type budget struct {
	cpuTime func() time.Duration // of the process

	mu    sync.Mutex
	total bucket
	// overdraft is how far quiet addresses may overdraw the total. It covers the deepest debt that other
	// addresses can cause: startingCredit, plus the highest possible charge for each slot and for one more
	// piece of work.
	overdraft time.Duration
	// accounts are by address. They outlive connections, so that reconnecting gains nothing.
	accounts *simplelru.LRU[string, *account]
	// urgent and normal are the rings: lists of the queues that have waiters. A queue that is served
	// moves to the back of its ring.
	urgent, normal list.List
	freeSlots      int
	waiting        int         // the number of waiters in all queues
	refillTimer    *time.Timer // nil unless it is pending
}

// newBudget returns a budget that earns the CPU time of that many cores, and lets that many handshakes compute
// at once.
func newBudget(cores float64, slots int) *budget {
	b := &budget{
		cpuTime:   processCPUTime,
		total:     newBucket(cores, burst),
		overdraft: startingCredit + time.Duration(slots+1)*maxMeasuredCost,
		freeSlots: slots,
	}
	b.accounts, _ = simplelru.NewLRU[string, *account](maxAddresses, nil) // fails only for a size below 1
	return b
}

// spend waits until w may proceed, and charges its cost. It reports false if ctx ends first. Work that need not
// wait succeeds even if ctx has ended.
func (b *budget) spend(ctx context.Context, w work) bool {
	granted := make(chan struct{})
	b.mu.Lock()
	q, entry := b.enqueueLocked(&waiter{w, granted})
	b.dispatchLocked()
	b.mu.Unlock()

	select {
	case <-granted:
		return true
	case <-ctx.Done():
	}

	// The work may have been granted while ctx ended.
	b.mu.Lock()
	defer b.mu.Unlock()

	select {
	case <-granted:
		return true
	default:
		b.removeLocked(q, entry)
		return false
	}
}

// releaseSlot ends work that needed a slot, and charges what it has cost in addition.
func (b *budget) releaseSlot(address string, cost time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.freeSlots++
	b.chargeLocked(b.accountLocked(address), cost)
	b.dispatchLocked()
}

// retakeSlot takes a slot for a handshake that has released its own during a write: see [Conn.Write]. It never
// waits, so freeSlots can become negative, and other work then waits longer.
func (b *budget) retakeSlot() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.freeSlots--
}

func (b *budget) refund(address string, cost time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.chargeLocked(b.accountLocked(address), -cost)
	b.dispatchLocked()
}

// queued returns the number of waiters. b may be nil.
func (b *budget) queued() int {
	if b == nil {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting
}

// accountLocked returns the account of address. A new one starts full.
func (b *budget) accountLocked(address string) *account {
	a, ok := b.accounts.Get(address)
	if !ok {
		a = &account{
			bucket: newBucket(shareOf(b.total.cores), shareOf(burst)),
			quiet:  newBucket(quietCores, quietBurst),
		}
		a.urgent.account, a.normal.account = a, a
		b.accounts.Add(address, a)
	}
	return a
}

// chargeLocked charges cost to a and to the total. A negative cost is a refund.
func (b *budget) chargeLocked(a *account, cost time.Duration) {
	now := time.Now()
	a.take(now, cost)
	a.quiet.take(now, cost)
	// Limit the debt of this bucket, so that an address is quiet again 250 s (burst/quietCores) after a flood.
	a.quiet.balance = max(a.quiet.balance, -burst)
	b.total.take(now, cost)
}

func (b *budget) ringFor(s stage) *list.List {
	if s == starting {
		return &b.urgent
	}
	return &b.normal
}

// enqueueLocked adds w to a queue of its account, and returns the arguments for removeLocked.
func (b *budget) enqueueLocked(w *waiter) (*queue, *list.Element) {
	a := b.accountLocked(w.address)
	q := &a.normal
	if w.stage == starting {
		q = &a.urgent
	}
	if q.ringEntry == nil {
		q.ringEntry = b.ringFor(w.stage).PushBack(q)
	}
	b.waiting++
	return q, q.listFor(w.stage).PushBack(w)
}

// removeLocked takes a waiter out of q, and q out of its ring if it is then empty.
func (b *budget) removeLocked(q *queue, entry *list.Element) *waiter {
	w := entry.Value.(*waiter)
	q.listFor(w.stage).Remove(entry)
	b.waiting--
	if q.arrivals.Len()+q.others.Len() == 0 {
		b.ringFor(w.stage).Remove(q.ringEntry)
		q.ringEntry = nil
	}
	return w
}

// dispatchLocked grants all work that the budget allows.
func (b *budget) dispatchLocked() {
	for b.waiting > 0 && b.freeSlots > 0 {
		q := b.chooseQueueLocked(time.Now())
		if q == nil {
			b.scheduleRefillLocked()
			return
		}
		w := b.removeLocked(q, q.chooseWaiter())
		b.chargeLocked(q.account, w.cost)
		if w.needsSlot {
			b.freeSlots--
		}
		close(w.granted)
	}
}

// chooseQueueLocked returns the queue whose turn it is, or nil if none can pay.
func (b *budget) chooseQueueLocked(now time.Time) *queue {
	total := b.total.balanceAt(now)
	if total <= -b.overdraft {
		return nil
	}
	if q := chooseFromRing(&b.urgent, now, total, -startingCredit); q != nil {
		return q
	}
	return chooseFromRing(&b.normal, now, total, 0)
}

// chooseFromRing finds the first queue of ring that can pay, moves it to the back, and returns it. A
// queue can pay if both its account and the total are above floor. A quiet address needs only its
// account.
func chooseFromRing(ring *list.List, now time.Time, total, floor time.Duration) *queue {
	for place := ring.Front(); place != nil; place = place.Next() {
		q := place.Value.(*queue)
		if q.account.balanceAt(now) <= floor {
			continue
		}
		if total > floor || q.account.isQuiet(now) {
			ring.MoveToBack(place)
			return q
		}
	}
	return nil
}

// scheduleRefillLocked calls dispatchLocked again after refillInterval, when the buckets have earned more.
func (b *budget) scheduleRefillLocked() {
	if b.refillTimer != nil {
		return
	}
	b.refillTimer = time.AfterFunc(refillInterval, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.refillTimer = nil
		b.dispatchLocked()
	})
}
