package ondemand

import (
	"cmp"
	"container/list"
	"time"
)

// A key is served nowhere from its claim until it has started. If a replica claimed keys faster than it starts them, they
// would queue up in that state. So claims take turns, and the other keys keep serving on their owner.
//
// Only the application knows how many keys it can start at once, so the number of turns adapts as TCP's window does. It
// grows with each move that takes hardly longer than the fastest, and halves while all take longer.

const (
	initialTurns = 8
	minTurns     = 2
	maxTurns     = drainWindow
	// maxQueueing is how much longer than the fastest a move may take. The window overshoots by a factor of two, and a
	// request should wait for less than a second.
	maxQueueing = 200 * time.Millisecond
	// slowStreak is how many moves in a row must take longer than that. A queue delays every move, but keys that differ
	// delay only some.
	slowStreak = 8
	// maxDelay makes a single move count, because a few keys, such as empty tenants, may bypass the queue.
	maxDelay = time.Second
	// maxTurnUntilGrant keeps a key with a long request, which is still serving, from holding up the others.
	maxTurnUntilGrant = time.Second
)

// turns has no clock or lock. The zero value is ready to use.
type turns struct {
	limit   float64       // 0 means initialTurns
	fastest time.Duration // of the moves so far, or 0
	slow    int           // the moves since the last one that took hardly longer than the fastest
	taken   int
	waiting list.List // of *turn, oldest first
}

// turn is the place of one key.
type turn struct {
	state   turnState
	begun   chan struct{} // closed when the key may be claimed
	beganAt time.Duration
	entry   *list.Element // in the state turnWaiting
}

type turnState uint8

const (
	turnUnused turnState = iota
	turnWaiting
	turnTaken
	turnOver
)

func newTurn() *turn { return &turn{begun: make(chan struct{})} }

// request adds an unused turn to the queue.
func (ts *turns) request(t *turn, now time.Duration) {
	t.state, t.entry = turnWaiting, ts.waiting.PushBack(t)
	ts.admit(now)
}

// insist begins a turn beyond the limit, for a key that can wait no longer.
func (ts *turns) insist(t *turn, now time.Duration) {
	if t.state == turnWaiting {
		ts.waiting.Remove(t.entry)
		t.state, t.beganAt = turnTaken, now
		ts.taken++
		close(t.begun)
	}
}

// end gives a turn to the next key. It is idempotent.
func (ts *turns) end(t *turn, now time.Duration) {
	if t.state == turnTaken {
		t.state = turnOver
		ts.taken--
		ts.admit(now)
	}
}

// observe adapts the limit when the start of a key has ended.
func (ts *turns) observe(t *turn, now time.Duration) {
	if t.state == turnUnused {
		return
	}
	took := now - t.beganAt
	ts.fastest = min(cmp.Or(ts.fastest, took), took)
	if took > ts.fastest+max(maxQueueing, ts.fastest/4) {
		ts.slow++
	} else {
		ts.slow = 0
	}
	switch {
	case ts.slow >= slowStreak || took > ts.fastest+max(maxDelay, ts.fastest/4):
		ts.limit = max(minTurns, ts.currentLimit()-0.5)
	case ts.slow == 0 && ts.waiting.Len() > 0: // otherwise nothing shows that more turns would work
		ts.limit = min(maxTurns, ts.currentLimit()+1)
	}
}

// forget starts over, because the next keys may come under another load.
func (ts *turns) forget() { ts.limit, ts.fastest, ts.slow = 0, 0, 0 }

func (ts *turns) currentLimit() float64 { return cmp.Or(ts.limit, initialTurns) }

func (ts *turns) admit(now time.Duration) {
	for ts.waiting.Len() > 0 && ts.taken < int(ts.currentLimit()) {
		ts.insist(ts.waiting.Front().Value.(*turn), now)
	}
}
