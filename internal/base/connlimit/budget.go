package connlimit

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

const (
	// burst is the CPU time that an idle budget saves up: enough for a few hundred handshakes.
	burst = 500 * time.Millisecond
	// startingCredit is how far a connection in its first few steps (the stage [starting]) may overdraw a budget. On a
	// slow node, the first step of a handshake can empty the budget. Without credit, the next step would wait until
	// the connection times out, and so would every retry.
	startingCredit = maxMeasuredCost
	// refillInterval is how often an exhausted budget serves its queues.
	refillInterval = 5 * time.Millisecond
	// maxAddresses limits the addresses that are remembered. A caller with more addresses gets fresh accounts,
	// but is still limited by the total.
	maxAddresses = 16384
)

// work is one step of a connection that costs CPU time, such as a read.
type work struct {
	address string
	stage   stage // how far the connection has come
	cost    time.Duration
	// needsSlot is set for a step of a TLS handshake. Its cost is known only afterward, because the remote side
	// chooses the algorithms and the certificates. To limit the debt, only a few such steps run at once, each in a
	// "slot".
	needsSlot bool
}

// budget limits the CPU time that untrusted connections can make the process spend. Work is paid in advance, both
// from the account of its address and from the total. If either is too low, it waits, and the addresses take turns.
//
// For example, a budget of 0.1 cores earns 100 ms of CPU time per second, and each account three quarters of
// that. If a piece of work costs 1 ms, one address can do 75 per second, and all addresses together 100.
//
// It is safe for concurrent use. Its timer runs only while something waits, so it needs no Close.
type budget struct {
	cpuTime func() time.Duration // of the process

	mu    sync.Mutex
	total bucket
	// quietCredit is how far a "quiet" address, which uses as little as a health probe does, may overdraw the total. It
	// equals the deepest debt that other addresses can cause, so that they cannot lock out a health probe.
	quietCredit time.Duration
	// accounts are by address. They outlive connections, so that reconnecting gains nothing.
	accounts *simplelru.LRU[string, *account]
	// freeSlots is how many more steps of TLS handshakes may compute now. While no slot is free, all work waits, even
	// if it needs none.
	freeSlots int

	urgent      roundRobin  // the waiters in the stage [starting], which are served first
	normal      roundRobin  // all other waiters
	refillTimer *time.Timer // nil unless it is pending
}

// newBudget returns a budget that earns the CPU time of that many cores, and lets that many handshakes compute
// at once.
func newBudget(cores float64, slots int) *budget {
	// In the worst case, startingCredit is used up, and then the work in each slot and one more piece of work all cost
	// the maximum.
	uncoveredWork := time.Duration(slots+1) * maxMeasuredCost
	deepestDebt := startingCredit + uncoveredWork
	b := &budget{
		cpuTime:     processCPUTime,
		total:       newBucket(cores, burst),
		quietCredit: deepestDebt,
		freeSlots:   slots,
	}
	b.accounts, _ = simplelru.NewLRU[string, *account](maxAddresses, nil) // fails only for a size below 1
	return b
}

// spend waits until w may proceed, and charges its cost. It reports false if ctx ends first. Work that need not
// wait succeeds even if ctx has ended.
func (b *budget) spend(ctx context.Context, w work) bool {
	queued := &waiter{work: w, granted: make(chan struct{})}
	b.mu.Lock()
	line := b.enqueueLocked(queued)
	b.dispatchLocked()
	b.mu.Unlock()

	select {
	case <-queued.granted:
		return true
	case <-ctx.Done():
		return b.stopWaiting(queued, line)
	}
}

// stopWaiting removes w from line, unless its work has just been granted.
func (b *budget) stopWaiting(w *waiter, line *roundRobin) (granted bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-w.granted:
		return true
	default:
		line.remove(w)
		return false
	}
}

// releaseSlot ends work that needed a slot, and charges its measured cost.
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
	return b.waitingLocked()
}

// accountLocked returns the account of address. A new one starts full.
func (b *budget) accountLocked(address string) *account {
	a, ok := b.accounts.Get(address)
	if !ok {
		a = newAccount(b.total.cores)
		b.accounts.Add(address, a)
	}
	return a
}

// chargeLocked charges cost to a and to the total. A negative cost is a refund.
func (b *budget) chargeLocked(a *account, cost time.Duration) {
	now := time.Now()
	a.charge(now, cost)
	b.total.take(now, cost)
}

func (b *budget) waitingLocked() int { return b.urgent.waiting + b.normal.waiting }

// enqueueLocked adds w to a queue of its address. It returns the round robin in which that queue takes turns with those
// of other addresses.
func (b *budget) enqueueLocked(w *waiter) *roundRobin {
	a := b.accountLocked(w.address)
	if w.stage == starting {
		w.queue = &a.urgentQueue
		b.urgent.push(w)
		return &b.urgent
	}
	w.queue = &a.normalQueue
	b.normal.push(w)
	return &b.normal
}

// dispatchLocked grants all work that the budget allows.
func (b *budget) dispatchLocked() {
	for b.waitingLocked() > 0 && b.freeSlots > 0 {
		w := b.popLocked(time.Now())
		if w == nil {
			b.scheduleRefillLocked()
			return
		}
		b.chargeLocked(w.queue.account, w.cost)
		if w.needsSlot {
			b.freeSlots--
		}
		close(w.granted)
	}
}

// popLocked removes and returns the waiter whose turn it is, or nil if none can pay.
func (b *budget) popLocked(now time.Time) *waiter {
	total := b.total.balanceAt(now)
	if total <= -b.quietCredit { // too low even for a quiet address
		return nil
	}

	// Both the account and the total must suffice. credit is how far below zero their balances may be.
	canPay := func(a *account, credit time.Duration) bool {
		if a.balanceAt(now) <= -credit {
			return false
		}
		return total > -credit || a.isQuiet(now) // for a quiet address, the total was checked above
	}
	canPayWithCredit := func(a *account) bool { return canPay(a, startingCredit) }
	canPayWithoutCredit := func(a *account) bool { return canPay(a, 0) }

	w := b.urgent.pop(canPayWithCredit)
	if w != nil {
		return w
	}
	return b.normal.pop(canPayWithoutCredit)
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
