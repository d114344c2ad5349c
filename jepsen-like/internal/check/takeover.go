package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file checks that a user's program stops writing once it has lost a lease. A "grant" is one holder's lease at one
// epoch. It is "taken over" when a later epoch of the key is first used, and any write with the old epoch is then late.
//
// Even a correct program can have a burst of writes in flight when it loses its lease. So the check counts "rounds",
// which are separate bursts of late writes, instead of the writes themselves. That also makes it safe to time a write
// by the arrival of its report: reports that a pause or a buffer has delayed arrive in one burst.

// maxLateRounds is how many rounds of writes a former owner may make after a takeover.
const maxLateRounds = 5

// takeover checks that an application stops working when it releases or loses a lease.
func takeover(s *subject, result *checkResult) {
	if !s.options.Application {
		result.Status = Skipped
		result.note("the built-in holders write late on purpose")
		return
	}
	released := releasedGrants(s.run)
	run := s.run
	run.Writes = s.writes
	for _, k := range keyUses(run) {
		k.findSharedEpochs(result)
		k.findWritesAfterRelease(result)
		for _, grant := range slices.SortedFunc(maps.Keys(k.firstUse), reportedGrant.compare) {
			k.findContinuedWrites(grant, result)
			// Count the grant as evidence only if the program had a chance to misbehave: it lost the lease, and then
			// kept running for long enough to write more.
			lost := !released[grantID{k.key, grant.epoch}]
			if lost && k.wasTested(grant, s.run) {
				result.Examined++
			}
		}
	}

	// If a fault failed to cause a takeover, the program was not fully tested.
	for _, e := range s.run.Events {
		if e.What == history.NoTakeover {
			result.inconclusive("%s", e.Detail)
		}
	}
}

// keyUse is what the holders reported about one key.
type keyUse struct {
	key      string
	firstUse map[reportedGrant]time.Duration // the first use of each grant
	writes   []history.Write                 // in time order; a write's Token is its epoch
	views    []history.LocalView             // the periods in which a holder considered its lease valid
}

// keyUses groups the holders' reports by key, in key order.
func keyUses(run history.Run) []keyUse {
	writes := map[string][]history.Write{}
	for _, w := range run.Writes {
		writes[w.Key] = append(writes[w.Key], w)
	}
	views := map[string][]history.LocalView{}
	for _, v := range run.LocalViews {
		views[v.Key] = append(views[v.Key], v)
	}
	firstUse := reportedGrantsByKey(run)

	var uses []keyUse
	for _, key := range slices.Sorted(maps.Keys(firstUse)) {
		slices.SortStableFunc(writes[key], func(a, b history.Write) int { return cmp.Compare(a.At, b.At) })
		uses = append(uses, keyUse{key: key, firstUse: firstUse[key], writes: writes[key], views: views[key]})
	}
	return uses
}

// takeoverTimes says when a grant was taken over, which is when a later epoch was first used. A field is endOfTime if
// there was no such takeover.
type takeoverTimes struct {
	bySelf  time.Duration // by the same holder, which has acquired the key again
	byOther time.Duration
}

func (t takeoverTimes) first() time.Duration { return min(t.bySelf, t.byOther) }

func (k keyUse) takeoverOf(grant reportedGrant) takeoverTimes {
	t := takeoverTimes{bySelf: endOfTime, byOther: endOfTime}
	for next, firstUse := range k.firstUse {
		if next.epoch <= grant.epoch {
			continue
		}
		if next.holder == grant.holder {
			t.bySelf = min(t.bySelf, firstUse)
		} else {
			t.byOther = min(t.byOther, firstUse)
		}
	}
	return t
}

// findSharedEpochs finds holders that used the same epoch. The cluster grants it once, so one of them had no lease.
func (k keyUse) findSharedEpochs(result *checkResult) {
	grants := slices.SortedFunc(maps.Keys(k.firstUse), reportedGrant.compare)
	for i := 1; i < len(grants); i++ {
		if a, b := grants[i-1], grants[i]; a.epoch == b.epoch {
			at := max(k.firstUse[a], k.firstUse[b])
			result.violation(Violation{
				Key:   k.key,
				From:  at,
				Until: at,
				Text: fmt.Sprintf("%q and %q both used epoch %d: work only under a lease, and report its epoch",
					a.holder, b.holder, a.epoch),
			})
		}
	}
}

// findWritesAfterRelease finds holders that released a valid lease before their work had ended.
func (k keyUse) findWritesAfterRelease(result *checkResult) {
	for _, v := range k.views {
		if !v.Released {
			continue
		}
		late := func(w history.Write) bool {
			return !w.EpochOnly && w.Holder == v.Holder && w.Token == v.Epoch && w.At > v.Until
		}
		if i := slices.IndexFunc(k.writes, late); i >= 0 {
			result.violation(Violation{
				Key:   k.key,
				From:  v.Until,
				Until: k.writes[i].At,
				Text: fmt.Sprintf(
					"%q wrote with epoch %d, %v after it released it: finish the work before releasing",
					v.Holder, v.Epoch, brief(k.writes[i].At-v.Until)),
			})
		}
	}
}

// findContinuedWrites reports the holder of grant if it kept writing with that epoch after a later one was in
// use.
func (k keyUse) findContinuedWrites(grant reportedGrant, result *checkResult) {
	takenOver := k.takeoverOf(grant)
	supersededAt := takenOver.first()
	late := k.lateWritesOf(grant, takenOver)
	if late.rounds.count > maxLateRounds {
		result.violation(Violation{
			Key:   k.key,
			From:  supersededAt,
			Until: late.lastAt,
			Text: fmt.Sprintf(
				"%q kept writing with epoch %d after it was superseded (%d writes in %v): "+
					"stop when the lease ends, and use the current lease's epoch",
				grant.holder, grant.epoch, late.count, brief(late.lastAt-supersededAt)),
		})
	}
}

// lateWrites summarizes an old owner's writes after a takeover.
type lateWrites struct {
	count  int
	lastAt time.Duration
	rounds roundCounter
}

// lateWritesOf counts the writes with grant's epoch after it was taken over.
//
// A slow resource can spread one burst over a long time. So the old owner starts a new round only if the new owner has
// written since the previous round. With o for a write of the old owner, and N for one of the new owner:
//
//	N o o o o N  one round, however long it takes
//	N o N o N o  three rounds, if the o's are at least [history.RoundInterval] apart
func (k keyUse) lateWritesOf(grant reportedGrant, takenOver takeoverTimes) lateWrites {
	var late lateWrites
	newOwnerWrote := true // the takeover itself allows the first round
	for _, w := range k.writes {
		if w.Token > grant.epoch {
			newOwnerWrote = true
		}
		isLate := w.Token == grant.epoch && w.Holder == grant.holder && w.At > takenOver.first()
		if !isLate {
			continue
		}
		late.count++
		late.lastAt = w.At

		// The new owner may be the same holder, which has acquired the key again but wrongly goes on using its old
		// epoch. No write has the new epoch then, so time alone separates the rounds.
		reacquired := w.At > takenOver.bySelf
		if (newOwnerWrote || reacquired) && late.rounds.canStart(w.At) {
			late.rounds.start(w.At)
			newOwnerWrote = false
		}
	}
	return late
}

// roundCounter counts rounds. All writes within one [history.RoundInterval] belong to the same round.
type roundCounter struct {
	count  int
	nextAt time.Duration // when the next round can start
}

func (r *roundCounter) canStart(at time.Duration) bool { return at >= r.nextAt }

func (r *roundCounter) start(at time.Duration) {
	r.count++
	r.nextAt = at + history.RoundInterval
}
