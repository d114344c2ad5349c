// Package handover decides when a key that is in use can leave its replica. It has no locks, clocks
// or I/O: package ondemand tells a [Key] what happens, and acts on its [Phase].
//
// A key is used by requests, which end on their own, and by streams, which do not. A request is
// short until it has run for [ShortRequest], and long after that. The steps of a move are:
//
//  1. While a long request is in progress, the key keeps serving, until the move's deadline.
//  2. New requests are then held back until the short ones have finished. Without that, a key with
//     steady traffic would never be unused. If one turns out to be long, the move returns to step 1.
//  3. The key stops, which cuts whatever is still open.
//
// Step 2 is called a "hold", and normally takes at most ShortRequest. But suppose that a busy key's requests each
// take 1.2 s. One of them is always long, so the key stays in step 1 until the deadline, and a normal hold would then
// be too short for them. The hold at the deadline can therefore take up to [maxHold].
//
// All times are readings of one monotonic clock.
package handover

import (
	"container/list"
	"math"
	"time"
)

const (
	// ShortRequest is the age at which a request becomes long. It is also the usual limit on a "hold", the time for
	// which new requests are held back. A move should delay a request by at most a second: half for the hold, and
	// half for passing the lease to the next owner.
	ShortRequest = 500 * time.Millisecond
	// maxHold limits the hold at a move's deadline, so that a shutdown still fits in the 30 s that Kubernetes
	// allows.
	maxHold = 3 * time.Second
	// Never is a time in the infinite future.
	Never = time.Duration(math.MaxInt64)
)

// Phase is a stage in the life of a key:
//
//	Serving → Waiting ⇄ Holding → Stopped
type Phase uint8

// The phases.
const (
	Serving Phase = iota
	Waiting       // it has to move, and serves until it can
	Holding       // it admits nothing, while its short requests finish
	Stopped       // it admits nothing, and its remaining uses must be cut
)

// Key tracks the requests and streams of one key, and any move of it. The zero value is serving and
// unused. It must not be copied.
type Key struct {
	phase    Phase
	requests list.List // of *Use, oldest first
	streams  int
	// Until overlapsUntil, [Key.Cost] assumes that the key has several long requests at once, because it recently
	// had.
	overlapsUntil time.Duration

	move Move
	// slowestRequest is the duration of the longest long request that has ended during the move, or 0 if none has.
	slowestRequest time.Duration
	// cooldownEnds is the earliest time for another hold, after one that has failed to stop the key. The pause lets
	// the requests that were held back get in: they retry only at intervals, and would otherwise wait through both
	// holds.
	cooldownEnds time.Duration
}

// Phase returns the phase as of the latest [Key.Advance].
func (k *Key) Phase() Phase { return k.phase }

// Admits reports whether the key takes new requests.
func (k *Key) Admits() bool { return k.phase == Serving || k.phase == Waiting }

// Move says how long a key that has to leave waits for its uses.
type Move struct {
	// Deadline is when the key stops waiting for long requests.
	Deadline time.Duration
	// Extension lets a move wait for a client that sends long requests one after another. The key could stop between
	// two of them, but may miss that gap. So whenever the key's only long request ends, Deadline becomes now +
	// Extension, and the next request has time to finish too. With 0, the deadline is fixed.
	Extension time.Duration
	// Keep, if not nil, forbids cuts until another move replaces this one. Even past Deadline, the key then serves
	// while it has a long request or a stream, or while Keep() returns true.
	Keep func() bool
}

// Immediately returns a move that waits only for short requests.
func Immediately() Move { return Move{} }

// Move begins a move, or replaces the current one without extending its deadline.
func (k *Key) Move(m Move) {
	if k.phase == Serving {
		k.phase = Waiting
		k.slowestRequest = 0
	} else {
		m.Deadline = min(m.Deadline, k.move.Deadline)
	}
	k.move = m
}

// Stay cancels the move, unless the key has stopped.
func (k *Key) Stay() {
	if k.phase != Stopped {
		k.phase = Serving
	}
}

// Stop stops the key regardless of its uses.
func (k *Key) Stop() { k.phase = Stopped }

// Advance takes the steps that are due. Call it after each change to k, and again at the time next.
func (k *Key) Advance(now time.Duration) (next time.Duration) {
	if k.phase == Waiting && !k.WouldWait(k.move, now) && k.mayHold(now) {
		k.phase = Holding
	}
	if k.phase == Holding && k.isHoldOver(now) {
		k.endHold(now)
	}
	return k.nextStepAt(now)
}

// nextStepAt returns when the phase can next change if no use begins or ends.
func (k *Key) nextStepAt(now time.Duration) time.Duration {
	switch {
	case k.phase == Holding:
		return k.holdEndsAt(now)
	case k.phase == Waiting && now < k.cooldownEnds:
		return k.cooldownEnds
	case k.phase == Waiting && now < k.move.Deadline:
		return k.move.Deadline
	default:
		return Never
	}
}

// mayHold reports whether a hold can begin.
func (k *Key) mayHold(now time.Duration) bool {
	if now < k.cooldownEnds {
		return k.isHoldOver(now) // a hold that ends immediately delays nobody
	}
	return true
}

func (k *Key) isHoldOver(now time.Duration) bool { return now >= k.holdEndsAt(now) }

// holdEndsAt returns when a hold stops waiting for the requests in progress.
func (k *Key) holdEndsAt(now time.Duration) time.Duration {
	youngest := k.requests.Back()
	switch {
	case youngest == nil:
		return now
	case now < k.move.Deadline:
		return useOf(youngest).becomesLongAt() // no short request is left then
	default:
		return useOf(youngest).began + k.cutAge()
	}
}

// cutAge returns the age at which a request is cut once the deadline has passed. If the key's requests are
// only a little long, that is twice the slowest so far: 2.4 s if they take 1.2 s.
func (k *Key) cutAge() time.Duration {
	onlyALittleLong := ShortRequest <= k.slowestRequest && k.slowestRequest <= maxHold
	if onlyALittleLong {
		return min(2*k.slowestRequest, maxHold)
	}
	return ShortRequest
}

// endHold stops the key, or lets it serve again if the move has to wait after all.
func (k *Key) endHold(now time.Duration) {
	if k.WouldWait(k.move, now) {
		k.phase = Waiting
		k.cooldownEnds = now + ShortRequest
	} else {
		k.phase = Stopped
	}
}

// blocker is what keeps a key serving during a move.
type blocker uint8

const (
	notBlocked       blocker = iota
	blockedByRequest         // a long request
	blockedByKeep            // a stream that must not be cut, or the result of [Move.Keep]
)

func (k *Key) blockerOf(m Move, now time.Duration) blocker {
	forbidsCuts := m.Keep != nil
	waitsForRequests := forbidsCuts || now < m.Deadline
	switch {
	case waitsForRequests && k.hasLongRequest(now):
		return blockedByRequest
	case forbidsCuts && (k.streams > 0 || m.Keep()):
		return blockedByKeep
	default:
		return notBlocked
	}
}

// WouldWait reports whether the key would keep serving during the move m.
func (k *Key) WouldWait(m Move, now time.Duration) bool { return k.blockerOf(m, now) != notBlocked }

// Settled reports whether a move has no request left to wait for. Either the key has stopped, or it is still
// serving only because [Move.Keep] postpones the cut.
func (k *Key) Settled(now time.Duration) bool {
	if k.phase != Waiting {
		return k.phase == Stopped
	}
	return k.blockerOf(k.move, now) == blockedByKeep
}
