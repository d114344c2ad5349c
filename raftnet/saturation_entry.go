package raftnet

import "time"

// This file computes what one applied log entry adds to the [renewalLoad], which is a moving average of the time
// spent on entries. Time alone would mislead, because a slow disk is always busy, even with nearly empty
// entries. So an entry's time is multiplied by the larger of two measures:
//
//   - Fill: how much of the entry's capacity the renewals used, from 0 to 1.
//   - Lateness: how long they were delayed, where 1 is the longest tolerable delay. Lateness rises only when the leader
//     is already overloaded, but unlike fill, it also shows delays before the proposal queue.
//
// For example, if the leader commits all the time, and punctual renewals fill 30% of each entry, the load
// approaches 0.3. When the load reaches its limit, the leader rejects new leases.

const (
	// maxEntryTime limits the weight of one entry, so that a stall is not taken for load.
	maxEntryTime = time.Second
	// A mutation that is not a renewal costs about as much as otherCost renewals.
	otherCost = 4
	// maxLate is the highest lateness that counts. It exceeds 1, so that severe delays drive the average to its
	// limit well within loadWindow.
	maxLate = 2
)

// loadCharge is an addition to the two moving averages of one client. current covers all its renewals. recurring omits
// the "attachments": the renewals that hand a new lease to its session, and so never repeat.
type loadCharge struct{ current, recurring float64 }

// entryLoad divides the time of one entry among its items.
type entryLoad struct {
	renewalWeight float64 // one renewal's share of the [entryWeight]
	fill          float64
	// perSession is a fixed load for opening or renewing a session. Each is a request of its own, and handling that
	// costs CPU time that shows neither as fill nor as lateness.
	perSession float64
}

// renewalCharge returns the load of count renewals with that lateness.
func (e *entryLoad) renewalCharge(group renewalGroup, count int, late float64) loadCharge {
	weight := e.renewalWeight * float64(count)
	lateLoad := weight * max(0, late)
	if group.kind != loadRecurring { // an attachment happens once per lease, so it counts only if it is late
		return loadCharge{current: lateLoad}
	}

	fillLoad := weight * min(1, e.fill)
	load := max(lateLoad, fillLoad) + e.perSession*float64(group.sessionCost)
	return loadCharge{current: load, recurring: load}
}

// worstLateness is the highest lateness in an entry: of all its renewals, and of the recurring ones.
type worstLateness struct{ all, recurring float64 }

func (w *worstLateness) include(kind loadKind, late float64) {
	w.all = max(w.all, late)
	if kind == loadRecurring {
		w.recurring = max(w.recurring, late)
	}
}

// acquireCharge returns the load of one acquire, which counts while renewals are late. Otherwise a surge of acquires
// would lower the renewals' share of each entry, and so hide the overload that it causes.
func (e *entryLoad) acquireCharge(worst worstLateness) loadCharge {
	weight := e.renewalWeight * otherCost
	return loadCharge{current: weight * worst.all, recurring: weight * worst.recurring}
}

type entryTimes struct {
	applied  time.Time
	previous time.Time     // when the previous entry with renewals was applied
	commit   time.Duration // the commit latency
}

// entryWeight returns the weight of an entry in the moving average, from 0 to 1. For example, an entry
// that kept the leader busy for 20 ms weighs about 20 ms / loadWindow = 0.01.
//
// The busy time is the latency of the entry's slowest renewal. It reaches back no further than to the previous
// entry with renewals, so that no time counts twice.
func entryWeight(renewals map[renewalGroup]int, t entryTimes) float64 {
	var slowest time.Duration
	for group := range renewals {
		slowest = max(slowest, group.latency(t.applied, t.commit))
	}
	busy := min(slowest, t.applied.Sub(t.previous), maxEntryTime)
	return 1 - decay(busy, loadWindow)
}

// hiccupLateLimit returns the highest lateness that counts under light load, so that a single hiccup, such as a paused
// process, does not make the leader reject leases.
//
// A late entry adds weight × lateness to the load. The result keeps that product within maxLoad, which is what a full
// entry adds if it takes maxEntryTime. maxLoad is 0.39, and the default limit of the load is 0.55.
func hiccupLateLimit(weight float64) float64 {
	maxLoad := 1 - decay(maxEntryTime, loadWindow)
	return min(maxLate, maxLoad/weight)
}
