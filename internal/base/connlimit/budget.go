package connlimit

import (
	"container/list"
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// A budget limits the CPU time that unauthenticated connections can make the process spend.
//
// Before a connection does any work, such as a read or a step of its TLS handshake, it pays the
// estimated cost. It pays from two token buckets: the account of its address, and the total of the
// budget. If either is empty, the work waits in a queue of that account, and the accounts are
// served round-robin. A connection that authenticates gets its payments refunded.
//
// The cost of a handshake is known only afterwards. So each of its steps also takes one of a few
// slots, and is charged the measured time when it releases that slot.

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
	// maxAddresses limits the addresses that are remembered. The total limits a caller that has more.
	maxAddresses = 16384
)

// stage is the progress of an untrusted connection, which decides its place in the queues.
type stage int

const (
	// arriving connections have not been served yet.
	arriving stage = iota
	// starting connections go first. Otherwise a valid caller would queue for every step up to its first request.
	starting
	// anonymous connections have had their chance to authenticate.
	anonymous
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
	// needsSlot is set for a step of a handshake. The caller chooses its algorithms, and so its cost.
	needsSlot bool
}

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

// queue holds waiters of one account.
type queue struct {
	account *account
	// arrivals has the waiters in the stage [arriving], and others has the rest. Both are oldest first.
	arrivals, others list.List
	// place is the queue's element in a ring of the budget. Invariant: it is nil if and only if there
	// are no waiters.
	place *list.Element
	// turn is the index of the candidate that advance chose last.
	turn int
}

func (q *queue) listFor(s stage) *list.List {
	if s == arriving {
		return &q.arrivals
	}
	return &q.others
}

// advance returns the waiter to serve next. It rotates between the oldest arrival, the newest
// arrival and the oldest other waiter. The newest is included because the callers in a long queue
// time out before they reach its front. q must not be empty.
func (q *queue) advance() *list.Element {
	candidates := [...]*list.Element{q.arrivals.Front(), q.arrivals.Back(), q.others.Front()}
	for {
		q.turn = (q.turn + 1) % len(candidates)
		if next := candidates[q.turn]; next != nil {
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
	// overdraft is how far quiet addresses may overdraw the total. It exceeds the debt that others can cause.
	overdraft time.Duration
	// accounts are by address. They outlive connections, so that reconnecting gains nothing.
	accounts *simplelru.LRU[string, *account]
	// urgent and normal are the rings: lists of the queues that have waiters. A queue that is served
	// moves to the back of its ring.
	urgent, normal list.List
	freeSlots      int
	waiting        int
	refill         *time.Timer // nil unless it is pending
}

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

// spend waits for the turn of w, and reports false if ctx ends first. Work that need not wait always succeeds.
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
	b.takeLocked(b.accountLocked(address), cost)
	b.dispatchLocked()
}

// retakeSlot takes a slot for work that has released its own for a moment. It never waits, so
// freeSlots can become negative, and other work then waits longer.
func (b *budget) retakeSlot() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.freeSlots--
}

func (b *budget) refund(address string, cost time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.takeLocked(b.accountLocked(address), -cost)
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

func (b *budget) takeLocked(a *account, cost time.Duration) {
	now := time.Now()
	a.take(now, cost)
	a.quiet.take(now, cost)
	a.quiet.balance = max(a.quiet.balance, -burst) // so that a flood is forgiven within minutes
	b.total.take(now, cost)
}

func (b *budget) ringFor(s stage) *list.List {
	if s == starting {
		return &b.urgent
	}
	return &b.normal
}

func (b *budget) enqueueLocked(w *waiter) (*queue, *list.Element) {
	a := b.accountLocked(w.address)
	q := &a.normal
	if w.stage == starting {
		q = &a.urgent
	}
	if q.place == nil {
		q.place = b.ringFor(w.stage).PushBack(q)
	}
	b.waiting++
	return q, q.listFor(w.stage).PushBack(w)
}

func (b *budget) removeLocked(q *queue, entry *list.Element) *waiter {
	w := entry.Value.(*waiter)
	q.listFor(w.stage).Remove(entry)
	b.waiting--
	if q.arrivals.Len()+q.others.Len() == 0 {
		b.ringFor(w.stage).Remove(q.place)
		q.place = nil
	}
	return w
}

// dispatchLocked grants all work that the budget allows.
func (b *budget) dispatchLocked() {
	for b.waiting > 0 && b.freeSlots > 0 {
		q := b.advanceLocked(time.Now())
		if q == nil {
			b.scheduleRefillLocked()
			return
		}
		w := b.removeLocked(q, q.advance())
		b.takeLocked(q.account, w.cost)
		if w.needsSlot {
			b.freeSlots--
		}
		close(w.granted)
	}
}

// advanceLocked returns the queue whose turn it is, or nil if none can pay.
func (b *budget) advanceLocked(now time.Time) *queue {
	total := b.total.balanceAt(now)
	if total <= -b.overdraft {
		return nil
	}
	if q := advanceRing(&b.urgent, now, total, -startingCredit); q != nil {
		return q
	}
	return advanceRing(&b.normal, now, total, 0)
}

// advanceRing finds the first queue of ring that can pay, moves it to the back, and returns it. A
// queue can pay if both its account and the total are above floor. A quiet address needs only its
// account.
func advanceRing(ring *list.List, now time.Time, total, floor time.Duration) *queue {
	for place := ring.Front(); place != nil; place = place.Next() {
		q := place.Value.(*queue)
		if q.account.balanceAt(now) <= floor {
			continue
		}
		if total > floor || q.account.quiet.balanceAt(now) > 0 {
			ring.MoveToBack(place)
			return q
		}
	}
	return nil
}

func (b *budget) scheduleRefillLocked() {
	if b.refill != nil {
		return
	}
	b.refill = time.AfterFunc(refillInterval, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.refill = nil
		b.dispatchLocked()
	})
}
