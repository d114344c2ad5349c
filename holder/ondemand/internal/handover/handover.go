// Package handover decides when a key that is in use can leave its replica. It has no locks, clocks
// or I/O: package ondemand tells a [Key] what happens, and acts on its [Phase].
//
// A key is used by requests, which end on their own, and by streams, which do not. A request is
// short until it has run for [ShortRequest], and long after that. The rules of a move are:
//
//  1. While a long request is in progress, the key keeps serving, until the move's deadline.
//  2. New requests are then held back until the short ones have finished. Without that, a key with
//     steady traffic would never be unused. If one turns out to be long, rule 1 applies again.
//  3. The key stops, which cuts whatever is still open.
//
// Step 2 is called a "hold". If a busy key's requests each take 1.2 s and overlap, it stays in step 1 until the
// deadline. To spare those requests a cut, the hold at the deadline can take up to [maxHold].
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
	// overlapsUntil is when the latest overlap of long requests is forgotten.
	overlapsUntil time.Duration

	move Move
	// slowestRequest is the duration of the longest long request that has ended during the move, or 0 if none has.
	slowestRequest time.Duration
	// nextHold is the earliest time for another hold, after one that has failed to stop the key. Requests that are held
	// back retry only at intervals. If one hold followed another immediately, they would miss the gap, and wait through
	// both.
	nextHold time.Duration
}

// Phase returns the phase as of the latest [Key.Advance].
func (k *Key) Phase() Phase { return k.phase }

// Admits reports whether the key takes new requests.
func (k *Key) Admits() bool { return k.phase == Serving || k.phase == Waiting }

// Move is an order to give up a key.
type Move struct {
	// Deadline is when the key stops waiting for long requests.
	Deadline time.Duration
	// Extension, if not 0, moves the deadline to that long from now whenever the key's only long request ends. The
	// key can fail to stop in that gap, because the next request has already begun. The move then waits for the
	// following gap, instead of cutting that request.
	Extension time.Duration
	// Keep, if not nil, forbids cuts until another order replaces this one. Even past Deadline, the key then serves
	// while it has a long request or a stream, or while Keep() returns true.
	Keep func() bool
}

// Immediately returns an order that waits only for short requests.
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

// Advance applies the rules. Call it after every other change, and again at the time that it returns.
func (k *Key) Advance(now time.Duration) (next time.Duration) {
	if k.phase == Waiting && !k.mustWait(now) && k.mayHold(now) {
		k.phase = Holding
	}
	if k.phase == Holding && now >= k.holdEndsAt(now) {
		k.endHold(now)
	}
	return k.nextStepAt(now)
}

// nextStepAt returns when the phase can next change if no use begins or ends.
func (k *Key) nextStepAt(now time.Duration) time.Duration {
	switch {
	case k.phase == Holding:
		return k.holdEndsAt(now)
	case k.phase == Waiting && now < k.nextHold:
		return k.nextHold
	case k.phase == Waiting && now < k.move.Deadline:
		return k.move.Deadline
	default:
		return Never
	}
}

// mayHold reports whether a hold can begin. Before nextHold, it can only if it would end immediately, and so delay
// nobody.
func (k *Key) mayHold(now time.Duration) bool { return now >= k.nextHold || now >= k.holdEndsAt(now) }

// holdEndsAt returns when a hold stops waiting for the requests in progress.
func (k *Key) holdEndsAt(now time.Duration) time.Duration {
	youngest := k.requests.Back()
	switch {
	case youngest == nil:
		return now
	case now < k.move.Deadline:
		return useOf(youngest).becomesLongAt() // no short request is left then
	default:
		return useOf(youngest).began + k.finalHoldLength()
	}
}

// finalHoldLength returns the age at which a request is cut once the deadline has passed. If the key's requests are
// only a little long, that is twice the slowest so far: 2.4 s if they take 1.2 s.
func (k *Key) finalHoldLength() time.Duration {
	onlyALittleLong := ShortRequest <= k.slowestRequest && k.slowestRequest <= maxHold
	if onlyALittleLong {
		return min(2*k.slowestRequest, maxHold)
	}
	return ShortRequest
}

// endHold stops the key, or lets it serve again if the move has to wait after all.
func (k *Key) endHold(now time.Duration) {
	if k.mustWait(now) {
		k.phase = Waiting
		k.nextHold = now + ShortRequest
	} else {
		k.phase = Stopped
	}
}

func (k *Key) mustWait(now time.Duration) bool { return k.WouldWait(k.move, now) }

// WouldWait reports whether the key would keep serving if it got the order m.
func (k *Key) WouldWait(m Move, now time.Duration) bool {
	if m.Keep == nil {
		return k.hasLongRequest(now) && now < m.Deadline
	}
	return k.hasLongRequest(now) || k.keptBy(m)
}

// keptBy reports whether m keeps the key serving even without a long request.
func (k *Key) keptBy(m Move) bool { return m.Keep != nil && (k.streams > 0 || m.Keep()) }

// Settled reports whether a move has no request left to wait for. Either the key has stopped, or it is still
// serving only because [Move.Keep] postpones the cut.
func (k *Key) Settled(now time.Duration) bool {
	if k.phase != Waiting {
		return k.phase == Stopped
	}
	return !k.hasLongRequest(now) && k.keptBy(k.move)
}
