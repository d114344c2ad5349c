package connlimit

import (
	"context"
	"errors"
	"sync"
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
type meter struct {
	budget  *budget
	address string

	mu      sync.Mutex
	steps   int           // how often spend has succeeded
	started time.Time     // when it first did
	spent   time.Duration // all charges so far, for refund
}

// spend waits until the budget allows w. It reports false if ctx ends or maxWait passes first.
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

// payForSlot returns a slot to the budget, and charges the CPU time that was measured in it.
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

func transferCost(bytes int) time.Duration { return stepCost * time.Duration(1+bytes/stepBytes) }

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
