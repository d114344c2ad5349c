package admission

import (
	"sync"
	"time"
)

const (
	// roundSize is how many connections may start work in one round, for each processor.
	roundSize = 4
	// Once in othersEvery rounds, a connection that holds no lease goes first, so that those do not starve.
	othersEvery = 4
	// turnTime lets a connection read all that has already arrived. That includes the cancellations of its earlier
	// calls, which then cost no work.
	turnTime = time.Millisecond
	// holderTime is how long a connection counts as a holder's after a grant or a renewal. It is the default TTL, so a
	// holder that has lost its leases no longer competes with those that can keep theirs.
	holderTime = 10 * time.Second
)

// Turn is the place of one connection in the [rounds]. It is safe for concurrent use.
type Turn struct {
	mu               sync.Mutex
	began, renewedAt time.Time
}

// NoteHolder records that a lease was just granted or renewed on the connection.
func (t *Turn) NoteHolder() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.renewedAt = time.Now()
}

// AwaitTurn returns when a connection may start the work that it has read.
func (c *FlowLimiters) AwaitTurn(t *Turn) {
	t.mu.Lock()
	continues := time.Since(t.began) < turnTime
	holder := time.Since(t.renewedAt) < holderTime
	t.mu.Unlock()
	if continues {
		return
	}
	c.rounds.await(holder)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = time.Now()
}

// Yield waits for a holder's turn, and then lets the runnable goroutines go first.
func (c *FlowLimiters) Yield() {
	const holder = true
	c.rounds.await(holder)
	c.gosched()
}

// rounds keeps Go's run queue short when thousands of connections have a little to read. Without it, Raft's goroutines
// would wait behind all of them at every step, and an overloaded node would commit nothing.
//
// Connections start their work in rounds. The last one of a round yields, and then opens the next. With spare CPU that
// takes no time. Otherwise the backlog waits here, where holders go first. It is safe for concurrent use.
type rounds struct {
	size    int
	gosched func()

	mu              sync.Mutex
	started         int         // in the current round
	holders, others []chan bool // each receives whether it is the last of its round
	opened          uint        // counts the rounds
}

// await returns when the caller may start its work.
func (r *rounds) await(holder bool) {
	if last := r.enter(holder); last {
		r.gosched()
		r.open()
	}
}

func (r *rounds) enter(holder bool) (last bool) {
	r.mu.Lock()
	if r.started < r.size {
		defer r.mu.Unlock()
		r.started++
		return r.started == r.size
	}
	turn := make(chan bool, 1)
	if holder {
		r.holders = append(r.holders, turn)
	} else {
		r.others = append(r.others, turn)
	}
	r.mu.Unlock()
	return <-turn
}

func (r *rounds) open() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.started = 0
	r.opened++
	if r.opened%othersEvery == 0 {
		r.others = r.admitLocked(r.others, 1)
	}
	r.holders = r.admitLocked(r.holders, r.size)
	r.others = r.admitLocked(r.others, r.size)
}

// admitLocked starts the first of queue until limit have started in this round, and returns the rest.
func (r *rounds) admitLocked(queue []chan bool, limit int) []chan bool {
	for ; len(queue) > 0 && r.started < limit; queue = queue[1:] {
		r.started++
		queue[0] <- r.started == r.size
	}
	return queue
}
