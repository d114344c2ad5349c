package ondemand

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/failback"
)

// This file moves listed keys to peers with a higher [Config.Priority], by ordinary offers. A free key is taken as
// without priorities, so a takeover never waits for a preferred replica.
//
// Both sides limit what a broken preferred replica costs. The owner waits longer after each handover that has not
// lasted; see package failback. But only the preferred replica knows how long its start has hung, so it also reports
// itself as failing, for failureCost times that long.
const (
	failureCost = 100
	minFailing  = 5 * time.Second
	maxFailing  = 24 * time.Hour
)

// anyShare is the Limit of an offer for priority. The peer accepts however many keys it has, unless it is busy or does
// not list the key.
const anyShare = math.MaxInt32

// preference is a replica's state for priorities. The replica's mutex guards it.
type preference[T any] struct {
	replica *Replica[T]
	placer  *placer[T]
	tracker failback.Tracker
	// announced has the candidates to which a handover has begun, and given the keys that they were offered.
	announced    map[failback.Candidate]bool
	given        map[string]givenKey
	failingUntil time.Duration
	next         failback.Plan // the first that is due, or zero; for the report
}

type givenKey struct {
	to    failback.Candidate
	epoch uint64 // this replica's, at the offer
}

func candidateOf(p *peer) failback.Candidate {
	return failback.Candidate{Name: p.Name, Priority: p.Priority}
}

// isFailingLocked reports whether peers should disregard this replica's priority.
func (f *preference[T]) isFailingLocked() bool {
	r := f.replica
	abandoned := r.config.Lifetime.Err() != nil && !r.drain.orderly
	return r.config.Priority > 0 && (f.placer.now() < f.failingUntil || abandoned)
}

// failLocked records that a key has failed here after it has worked on a peer, and was unavailable for outage.
func (f *preference[T]) failLocked(key string, outage time.Duration) {
	if f.replica.listed.has(key) {
		f.suspendLocked(outage)
	}
}

// SuspendPriority makes the peers disregard [Config.Priority] for 100 times outage, between 5 s and a day, or until one of
// [Config.Keys] succeeds here. Call it if this replica has held a key for that long without serving it, as in a hang. The
// replica does so itself when [Config.Start] fails after a handover. It does not block, and does nothing at priority 0.
func (r *Replica[T]) SuspendPriority(outage time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.placer.preference.suspendLocked(outage)
}

func (f *preference[T]) suspendLocked(outage time.Duration) {
	r := f.replica
	if r.config.Priority == 0 {
		return
	}
	pause := max(minFailing, failureCost*min(outage, maxFailing/failureCost))
	if f.placer.now()+pause > f.failingUntil+minFailing || !f.isFailingLocked() { // once for keys that fail together
		r.log.Warn("suspending this replica's priority, because a key has failed on it; a restart ends that",
			"wait", pause.Round(time.Second), "until", wallTimeAfter(pause))
	}
	f.failingUntil = max(f.failingUntil, f.placer.now()+pause)
}

func (f *preference[T]) succeedLocked(key string) {
	if f.replica.listed.has(key) {
		f.failingUntil = 0
	}
}

// wallTimeAfter is only for the log.
func wallTimeAfter(d time.Duration) string { return time.Now().Add(d).Format(time.RFC3339) }

// tickLocked offers the listed keys that should move in one placeInterval.
func (f *preference[T]) tickLocked() {
	now := f.placer.now()
	var due []failback.Candidate
	plans := f.tracker.Observe(now, f.candidatesLocked())
	f.noteNextLocked(plans)
	for _, plan := range plans {
		if plan.New {
			delete(f.announced, plan.Candidate)
			f.logPlanLocked(plan)
		}
		if now >= plan.DueAt {
			due = append(due, plan.Candidate)
		}
	}
	if len(due) == 0 {
		clear(f.announced)
		clear(f.given)
		return
	}
	f.offerLocked(due)
}

func (f *preference[T]) noteNextLocked(plans []failback.Plan) {
	var next failback.Plan
	if len(plans) > 0 {
		next = slices.MinFunc(plans, func(a, b failback.Plan) int { return cmp.Compare(a.DueAt, b.DueAt) })
	}
	if next.Candidate != f.next.Candidate || next.DueAt != f.next.DueAt {
		f.next = next
		f.placer.group.Publish()
	}
}

// reportLocked returns the next failback, for [Inspect].
func (f *preference[T]) reportLocked() group.Failback {
	if f.next.Name == "" {
		return group.Failback{}
	}
	storeTime := f.placer.group.Contact().StoreTime(time.Now())
	return group.Failback{To: f.next.Name, At: storeTime.Add(f.next.DueAt - f.placer.now())}
}

// candidatesLocked returns the peers that should have this replica's listed keys. It also excuses those that leave in
// good order, so that a deployment does not count as a failure.
func (f *preference[T]) candidatesLocked() (candidates []failback.Candidate) {
	r, now := f.replica, f.placer.now()
	gives := r.listed.reservedCount > 0 && r.keys.running() > 0 && (r.mode == ModeNormal || r.mode == ModeOffloading)
	for _, to := range f.placer.peers {
		switch {
		case to.Priority <= r.config.Priority || to.Failing:
		case to.Draining:
			f.tracker.Excuse(now, candidateOf(to))
		case gives && to.Accepting && to.isUsable(r.mode) && now >= to.ignoredUntil:
			candidates = append(candidates, candidateOf(to))
		}
	}
	return candidates
}

func (f *preference[T]) logPlanLocked(plan failback.Plan) {
	if plan.Delayed {
		wait := plan.DueAt - f.placer.now()
		f.replica.log.Info("delaying the handover to a replica with a higher priority, because the last one did not last",
			"to", f.placer.peers[plan.Name].Owner, "priority", plan.Priority,
			"wait", wait.Round(time.Second), "until", wallTimeAfter(wait))
	}
}

// offerLocked offers listed keys to the best of the peers that are due, at the pace of balancing.
func (f *preference[T]) offerLocked(due []failback.Candidate) {
	p := f.placer
	current := p.loadsLocked()
	hasTaker := func(a *activation[T]) bool { return f.replica.listed.has(a.key) && len(f.takersLocked(a.key, due)) > 0 }
	cheap, costly := p.cheapestKeysLocked(p.balancer.maxOffersLocked(current), hasTaker)
	for _, a := range slices.Concat(cheap, firstN(costly, current.cuttingPace())) {
		if last, ok := f.given[a.key]; ok && last.epoch != a.lease.Epoch() { // the key has come back
			f.tracker.Interrupt(last.to)
			delete(f.given, a.key)
			return
		}
		f.handOverLocked(a, p.peers[p.peers.mostPreferred(f.takersLocked(a.key, due)).least().name])
	}
}

// takersLocked returns the key counts of the peers that are due, and may list key.
func (f *preference[T]) takersLocked(key string, due []failback.Candidate) (takers []load) {
	for _, c := range due {
		if to := f.placer.peers[c.Name]; !to.unlisted[key] {
			takers = append(takers, load{name: to.Name, keys: to.Keys + to.offered})
		}
	}
	return takers
}

func (f *preference[T]) handOverLocked(a *activation[T], to *peer) {
	c := candidateOf(to)
	if !f.announced[c] {
		f.announced[c] = true
		f.replica.log.Info("handing over to a replica with a higher priority", "to", to.Owner, "priority", to.Priority)
	}
	f.given[a.key] = givenKey{to: c, epoch: a.lease.Epoch()}
	f.tracker.HandOver(f.placer.now(), c)
	f.placer.offerLocked(a, to.Name, anyShare)
}

// successorLocked returns the peer that gets key in a drain or an evacuation. There must be an available peer.
func (f *preference[T]) successorLocked(key string) string {
	current := f.placer.loadsLocked()
	if f.replica.listed.has(key) {
		current = f.placer.peers.mostPreferred(current.peers)
	}
	return current.least().name
}

// amongEqualsLocked reduces l to the peers with which this replica balances its listed keys. A lower priority would give
// them back, and a higher one has to wait until it is due.
func (f *preference[T]) amongEqualsLocked(l loads) loads {
	if f.replica.mode == ModeNormal {
		l.peers = slices.DeleteFunc(slices.Clone(l.peers), func(to load) bool {
			return f.placer.peers[to.name].Priority != f.replica.config.Priority
		})
	}
	return l
}

// rankOf returns a replica's priority. A failing one comes last.
func rankOf(r group.Report) int {
	if r.Failing {
		return -1
	}
	return r.Priority
}

// favorite returns the peer that should get a listed key which is about to be free, or nil if any will do.
func (ps peers) favorite(now time.Duration, mode Mode) *peer {
	available, _ := ps.available(now, mode)
	all := len(available)
	best := ps.mostPreferred(available)
	if len(best.peers) == all {
		return nil
	}
	return ps[best.least().name]
}

// mostPreferred returns those of choices that have the highest rank.
func (ps peers) mostPreferred(choices []load) loads {
	rank := func(l load) int { return rankOf(ps[l.name].Report) }
	highest := math.MinInt
	for _, l := range choices {
		highest = max(highest, rank(l))
	}
	return loads{peers: slices.DeleteFunc(choices, func(l load) bool { return rank(l) < highest })}
}
