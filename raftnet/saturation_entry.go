package raftnet

import "time"

// The leader rejects new leases when it could no longer renew the existing ones in time. It decides that by the "load",
// a moving average in [renewalLoad]. This file computes what one applied log entry adds to the load:
//
//	weight × max(fill, lateness)
//
//   - The weight stands for how long the entry's renewals kept the leader busy. That alone would mislead, because a
//     slow disk is always busy, even with nearly empty entries.
//   - The fill is how much of the entry's capacity was used, from 0 to 1.
//   - The lateness is how long the renewals were delayed, where 1 is the longest tolerable delay. It rises only when
//     the leader is already overloaded, but it also shows delays that occur before a renewal is queued for an entry.
//
// For example, if the leader commits all the time, and punctual renewals fill 30% of each entry, the load
// approaches 0.3.
//
// Each client has a load of its own, so the entry's addition is divided into "charges" for its mutations.

const (
	// maxEntryTime limits the weight of one entry, so that a stall is not taken for load.
	maxEntryTime = time.Second
	// A mutation that is not a renewal costs about as much as otherCost renewals.
	otherCost = 4
	// maxLate is the highest lateness that counts. It exceeds 1, so that severe delays quickly drive the load to
	// its limit.
	maxLate = 2
)

// loadCharge is an addition to the load of one client, which is tracked in two ways. They differ in how they treat a
// lease's first renewal, which attaches the lease to a session and is never repeated.
type loadCharge struct {
	current   float64 // includes those renewals
	recurring float64 // omits them
}

// entryLoad computes the charges for the mutations of one entry.
type entryLoad struct {
	renewalWeight float64 // one renewal's share of the [entryWeight]
	fill          float64
	// perSession is a fixed charge for opening or renewing a session. Each is a request of its own, and handling that
	// costs CPU time that shows neither as fill nor as lateness.
	perSession float64
}

// renewalCharge returns the charge for a group of count renewals, which arrived in one request and have that lateness.
func (e *entryLoad) renewalCharge(group renewalGroup, count int, late float64) loadCharge {
	weight := e.renewalWeight * float64(count)
	lateLoad := weight * max(0, late)
	if group.kind != loadRecurring { // renewals that attach leases will not repeat, so they count only if they are late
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

// acquireCharge returns the charge for one acquire, which is 0 unless renewals in the same entry are late.
//
// Suppose that a surge of acquires takes up 90% of each entry, and delays the renewals. The renewals then get only 10%
// of the weight. If the acquires were free, the load would fall just when the leader is overloaded.
func (e *entryLoad) acquireCharge(worst worstLateness) loadCharge {
	weight := e.renewalWeight * otherCost
	return loadCharge{current: weight * worst.all, recurring: weight * worst.recurring}
}

type entryTimes struct {
	applied  time.Time
	previous time.Time     // when the previous entry with renewals was applied
	commit   time.Duration // the commit latency
}

// entryWeight returns the weight of an entry in the moving average, from 0 to 1. For example, an entry that kept the
// leader busy for 20 ms weighs about 0.01, because the average covers a loadWindow of 2 s.
//
// The busy time is the latency of the entry's slowest renewal. It is at most the time since the previous entry with
// renewals, so that no time counts twice.
func entryWeight(renewals map[renewalGroup]int, t entryTimes) float64 {
	var slowest time.Duration
	for group := range renewals {
		slowest = max(slowest, group.latency(t.applied, t.commit))
	}
	busy := min(slowest, t.applied.Sub(t.previous), maxEntryTime)
	return 1 - decay(busy, loadWindow)
}

// hiccupLateLimit returns the highest lateness that counts for an entry of that weight, under light load.
//
// A single hiccup, such as a paused process, must not make the leader reject leases. After a pause of 1 s, an entry
// weighs 0.39. With a lateness of 2, it would add 0.78 to the load, whose default limit is 0.55. So the lateness is
// capped such that the entry adds at most 0.39, which is maxLoad below.
func hiccupLateLimit(weight float64) float64 {
	maxLoad := 1 - decay(maxEntryTime, loadWindow)
	return min(maxLate, maxLoad/weight)
}
