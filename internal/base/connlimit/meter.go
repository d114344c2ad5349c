package connlimit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// connectionCost estimates the CPU time to set up and close a connection, without its handshake.
	connectionCost = 300 * time.Microsecond
	// stepCost estimates the CPU time for a step: a read, a write or the denial of a request.
	stepCost = 50 * time.Microsecond
	// A large read or write costs one more step for every stepBytes.
	stepBytes = 2 << 10
	// maxMeasuredCost limits a measured time, which can include other work of the process. It is about what
	// crypto/x509 spends on the worst certificate chain.
	maxMeasuredCost = 250 * time.Millisecond
	// A new connection goes ahead of others in the budget's queues until it has used startingSteps or
	// startingTime. That is enough to authenticate: a gRPC client needs about 20 steps and two round trips.
	startingSteps = 40
	startingTime  = 3 * time.Second
	// maxWait limits a wait for the budget. The wait needs its own limit, because a connection's deadline interrupts
	// only I/O. It equals the timeout of a node's handshakes.
	maxWait = 10 * time.Second
)

var errOverBudget = errors.New("too much unauthenticated traffic")

// meter charges the work of one unauthenticated connection to a [budget], which limits the CPU time that such
// connections can take from the node. It is safe for concurrent use.
//
// Most work has an estimated cost. A TLS handshake is measured instead: the meter holds one of the
// budget's slots while the handshake computes, and charges that time when it releases the slot.
// The slots limit how many handshakes compute at once.
type meter struct {
	budget  *budget
	address string

	handshaking atomic.Bool                      // set by the Conn while its TLS handshake is in progress
	slotTaken   atomic.Pointer[measurementStart] // nil while it has no slot

	mu      sync.Mutex
	steps   int           // how often spend has succeeded
	started time.Time     // when it first did
	spent   time.Duration // all charges so far, for refund
}

// measurementStart has the two clocks at the moment when a slot was taken.
type measurementStart struct {
	at  time.Time
	cpu time.Duration // of the process
}

// spend waits until the budget allows w. It reports false if ctx ends or maxWait passes first.
func (m *meter) spend(ctx context.Context, w work) bool {
	m.releaseSlot() // never wait while holding a slot
	w.address = m.address
	w.stage = m.stage()
	if w.stage == arriving { // the first step also pays for the connection
		w.cost += connectionCost
	}

	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	granted := m.budget.spend(ctx, w)
	if !granted {
		return false
	}

	m.record(w.cost)
	if w.needsSlot {
		m.holdSlot()
	}
	return true
}

// holdSlot begins to measure the time in a slot that the budget has granted.
func (m *meter) holdSlot() {
	first := m.slotTaken.CompareAndSwap(nil, &measurementStart{at: time.Now(), cpu: m.budget.cpuTime()})
	if !first { // a concurrent call has taken a slot too, so return this one at no cost
		m.budget.releaseSlot(m.address, 0)
	}
	if !m.handshaking.Load() { // the handshake has ended meanwhile
		m.releaseSlot()
	}
}

// stage returns how far the connection has come, which decides its priority in the budget.
func (m *meter) stage() stage {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.steps == 0:
		return arriving
	case m.steps < startingSteps && time.Since(m.started) < startingTime:
		return starting
	default:
		return overdue
	}
}

func (m *meter) record(cost time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.steps == 0 {
		m.started = time.Now()
	}
	m.steps++
	m.spent += cost
}

// releaseSlot returns the connection's slot, if it has one, and charges the time for which it was
// held. Call it before any wait for the client. Otherwise a silent client could block all
// handshakes.
func (m *meter) releaseSlot() {
	taken := m.slotTaken.Swap(nil)
	if taken == nil {
		return
	}
	// Go cannot measure the CPU time of one goroutine. But that is at most the elapsed time, and at most the
	// CPU time of the whole process, so take the lower. The elapsed time alone would not do: if a container's
	// CPU limit pauses the node for 100 ms, a handshake of 1 ms would be charged 101.
	cost := min(time.Since(taken.at), m.budget.cpuTime()-taken.cpu, maxMeasuredCost)
	m.mu.Lock()
	m.spent += cost
	m.mu.Unlock()
	m.budget.releaseSlot(m.address, cost)
}

func (m *meter) endHandshake() {
	m.handshaking.Store(false)
	m.releaseSlot()
}

// refund gives all charges back once the client has authenticated, so that valid callers do not use up the budget.
func (m *meter) refund() {
	m.mu.Lock()
	spent := m.spent
	m.spent = 0
	m.mu.Unlock()
	if spent > 0 {
		m.budget.refund(m.address, spent)
	}
}

func transferCost(bytes int) time.Duration { return stepCost * time.Duration(1+bytes/stepBytes) }
