package keystate

import (
	"math"
	"time"
)

// A move aims to stop a key without failing a request, and without making new requests wait for long. The key is
// Draining while it has a long request, until the move's deadline. It then holds new requests back, because with
// steady traffic it would never be unused. If a short request turns out to be long, the key drains again.
//
//	0.0 s  The move begins. Request A is long, so the key keeps serving.
//	2.9 s  Request B begins.
//	3.0 s  A ends. Only the short request B remains, so the hold begins.
//	3.2 s  B ends, and the key stops.
//
// Long requests that always overlap leave no such moment. So shortly before its deadline, a move stops admitting the
// requests that it would have to cut. This is its "last hold".

const (
	// ShortRequest is the age at which a request becomes long, and so the limit on an ordinary hold. A move should
	// delay a request by at most a second: half for the hold, and half for passing the lease to the next owner.
	ShortRequest = 500 * time.Millisecond
	// lastHold is how long before its deadline a move holds requests back. Many clients time out after 10 s,
	// so a longer hold could fail more requests than it saves.
	lastHold = 5 * time.Second
	// Never is a time in the infinite future.
	Never = time.Duration(math.MaxInt64)
)

// moving is a move in progress.
type moving struct {
	Move
	// cooldownEnds is the earliest time for a second hold, after the first has returned to Draining. Requests that were
	// held back retry only at intervals, so without this pause they could miss the gap, and wait through both holds.
	cooldownEnds time.Duration
	// needsLastHold is set once two long requests, which the last hold could save, have left no gap between them.
	needsLastHold bool
	// gapEnds is when the next such request can begin and have left a gap. A shorter gap could fall into a cooldown.
	gapEnds time.Duration
}

// noteEnd records that the request u has ended during the move.
func (m *moving) noteEnd(u *Use, now time.Duration) {
	if now < u.becomesLongAt() || now-u.began > lastHold {
		return
	}
	if u.began < m.gapEnds {
		m.needsLastHold = true
	}
	m.gapEnds = now + ShortRequest
}

func (m *moving) lastHoldBegins() time.Duration { return m.Deadline - lastHold }

// lastHoldEnds is after the deadline, because with [Move.Keep], the move that cuts only arrives then.
func (m *moving) lastHoldEnds() time.Duration { return m.Deadline + ShortRequest }

func (m *moving) inLastHold(now time.Duration) bool {
	return m.needsLastHold && m.lastHoldBegins() <= now && now < m.lastHoldEnds()
}

// Moving reports whether the key has to move, and has not begun to stop.
func (k *Key) Moving() bool { return k.move != nil && k.state.Running() }

// Move says how long a key that has to leave waits for its uses.
type Move struct {
	// Deadline is when the key stops waiting for long requests.
	Deadline time.Duration
	// AwaitsStreams makes the key wait for streams too, until Deadline.
	AwaitsStreams bool
	// Keep, if not nil, forbids cutting any use, until another move replaces this one. Even past Deadline, the key then
	// serves while it has a long request or a stream, or while Keep() returns true.
	Keep func() bool
}

// Immediately returns a move that waits only for short requests.
func Immediately() Move { return Move{} }

// Move begins a move, or replaces the current one. Only a move that cuts nothing can extend the deadline.
func (k *Key) Move(m Move) {
	switch {
	case !k.state.Running():
	case k.move == nil:
		k.move = &moving{Move: m}
	case m.Keep != nil:
		k.move.Move = m
	default:
		m.Deadline = min(m.Deadline, k.move.Deadline)
		k.move.Move = m
	}
	if k.state == Serving {
		k.state = Draining
	}
}

// Stay cancels the move.
func (k *Key) Stay() {
	k.move = nil
	if k.state.Responds() {
		k.state = Serving
	}
}

// Advance takes the steps that are due. Call it after each change to k, and again at the time next.
func (k *Key) Advance(now time.Duration) (next time.Duration) {
	if k.state == Draining && k.shouldHold(now) {
		k.state = Holding
	}
	if k.state == Holding && !k.hasShortRequest(now) {
		k.endHold(now)
	}
	if k.state == Fenced && k.move != nil && !k.WouldWait(k.move.Move, now) {
		k.state = Stopping
	}
	return k.nextStepAt(now)
}

// nextStepAt returns when the state can next change if no use begins or ends.
func (k *Key) nextStepAt(now time.Duration) time.Duration {
	switch k.state {
	case Holding:
		return firstAfter(now, k.shortRequestsEnd(now), k.move.Deadline, k.move.lastHoldEnds())
	case Draining:
		return firstAfter(now, k.move.cooldownEnds, k.move.lastHoldBegins(), k.move.Deadline)
	default:
		return Never
	}
}

func firstAfter(now time.Duration, times ...time.Duration) time.Duration {
	first := Never
	for _, t := range times {
		if t > now {
			first = min(first, t)
		}
	}
	return first
}

// shouldHold reports whether a hold begins.
func (k *Key) shouldHold(now time.Duration) bool {
	switch {
	case k.move.inLastHold(now):
		return true
	case k.WouldWait(k.move.Move, now):
		return false
	default: // a hold that ends immediately delays nobody, and so needs no cooldown
		return now >= k.move.cooldownEnds || !k.hasShortRequest(now)
	}
}

func (k *Key) hasShortRequest(now time.Duration) bool { return now < k.shortRequestsEnd(now) }

// shortRequestsEnd returns when all requests in progress are long.
func (k *Key) shortRequestsEnd(now time.Duration) time.Duration {
	youngest := k.requests.Back()
	if youngest == nil {
		return now
	}
	return useOf(youngest).becomesLongAt()
}

// endHold stops the key, unless the move has to wait after all. The key then serves again, except in the last hold.
func (k *Key) endHold(now time.Duration) {
	switch {
	case !k.WouldWait(k.move.Move, now):
		k.state = Stopping
	case !k.move.inLastHold(now):
		k.state = Draining
		k.move.cooldownEnds = now + ShortRequest
	}
}

// blocker is what keeps a key serving during a move.
type blocker uint8

const (
	notBlocked       blocker = iota
	blockedByRequest         // a long request, or a stream with [Move.AwaitsStreams]
	blockedByKeep            // a stream that must not be cut, or the result of [Move.Keep]
)

func (k *Key) blockerOf(m Move, now time.Duration) blocker {
	forbidsCuts := m.Keep != nil
	waitsForRequests := forbidsCuts || now < m.Deadline
	switch {
	case waitsForRequests && (k.hasLongRequest(now) || (m.AwaitsStreams && k.streams > 0)):
		return blockedByRequest
	case forbidsCuts && (k.streams > 0 || m.Keep()):
		return blockedByKeep
	default:
		return notBlocked
	}
}

// WouldWait reports whether the key would keep serving during the move m.
func (k *Key) WouldWait(m Move, now time.Duration) bool { return k.blockerOf(m, now) != notBlocked }

// Settled reports whether a move has no request left to wait for. Either the key is not running, or it is still
// running only because [Move.Keep] postpones the cut.
func (k *Key) Settled(now time.Duration) bool {
	if !k.Moving() {
		return !k.state.Running()
	}
	awaitsShortRequests := k.state == Holding && k.hasShortRequest(now)
	return !awaitsShortRequests && k.blockerOf(k.move.Move, now) == blockedByKeep
}
