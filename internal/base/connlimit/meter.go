package connlimit

import (
	"context"
	"errors"
	"sync"
	"time"
)

// The estimated costs of a connection's work.
const (
	// connectionCost estimates the CPU time to set up and close a connection, without its handshake.
	connectionCost = 300 * time.Microsecond
	// stepCost estimates the CPU time for a step: a read, a write or the denial of a request.
	stepCost = 50 * time.Microsecond
	// A large read or write costs one more step for every stepBytes.
	stepBytes = 2 << 10
)

const (
	// maxMeasuredCost limits the charge for one measured part of a TLS handshake, because the measurement can include
	// other work of the process. It is about what crypto/x509 spends on the worst certificate chain.
	maxMeasuredCost = 250 * time.Millisecond
	// maxWait limits a wait for the budget. The wait needs its own limit, because a connection's deadline interrupts
	// only I/O. It equals the timeout of a node's handshakes.
	maxWait = 10 * time.Second
)

var errOverBudget = errors.New("too much unauthenticated traffic")

// meter is the bill of one connection that has not authenticated yet. All such connections pay for their work from a
// [budget] of CPU time, and wait while that is used up. So a flood of them cannot take the node's CPU.
//
// Reads and writes are paid in advance, at an estimated cost (spend). The TLS handshake is paid afterward, at its
// measured cost (payForSlot). Once the client has authenticated, all charges are returned (refund).
//
// It is safe for concurrent use.
type meter struct {
	budget  *budget
	address string // the client's; the budget has an account for each address

	mu      sync.Mutex
	steps   int           // the number of successful calls of spend
	started time.Time     // the time of the first of those calls
	spent   time.Duration // all charges so far, for refund
}

// spend waits until the budget allows w, and charges its cost. It reports false if ctx ends or maxWait passes first.
func (m *meter) spend(ctx context.Context, w work) bool {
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
	return true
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

// payForSlot charges the measured CPU time of a part of the TLS handshake. Only a few handshakes may compute at once,
// each in one of the budget's "slots", so it also frees that slot.
func (m *meter) payForSlot(cost time.Duration) {
	m.mu.Lock()
	m.spent += cost
	m.mu.Unlock()
	m.budget.releaseSlot(m.address, cost)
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

// transferCost estimates the CPU time of a read or write of that size.
func transferCost(bytes int) time.Duration { return stepCost * time.Duration(1+bytes/stepBytes) }

// stage is the progress of an unauthenticated connection, which decides its priority in the budget.
//
// A valid gRPC client needs about 20 reads and writes, and two round trips, to authenticate. It would time out if it
// had to queue behind a flood for each. So after its first step, a connection has priority for a short while.
type stage int

const (
	// An arriving connection has not been granted any work yet.
	arriving stage = iota
	// A starting connection goes ahead of the other stages, until it has used startingSteps or startingTime.
	starting
	// An overdue connection has had enough steps or time to authenticate, but has not done so.
	overdue
)

// The limits of the stage [starting].
const (
	startingSteps = 40
	startingTime  = 3 * time.Second
)
