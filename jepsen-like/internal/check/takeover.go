package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file checks that a user's program stops writing once it has lost a lease. A takeover is the first use of
// a later epoch of the key.
//
// A few late writes prove nothing, because they may have been in flight. So writes are counted in rounds: all
// those within one [history.RoundInterval] count as one.

// maxLateRounds is how many rounds of writes a former owner may make after a takeover.
const maxLateRounds = 5

// A former owner that is killed soon after a takeover has had no time to exceed maxLateRounds, even if it is
// faulty. So it counts as evidence only if it runs for another minObserved, and until the new owners have made
// minObservedRounds rounds of writes.
const (
	minObserved       = time.Second
	minObservedRounds = 2 * maxLateRounds
)

// takeover checks that an application stops working when it releases or loses a lease.
func takeover(s *subject, result *checkResult) {
	if !s.options.Application {
		result.Status = Skipped
		result.note("the built-in holders write late on purpose")
		return
	}
	writes := map[string][]history.Write{}
	views := map[string][]history.LocalView{}
	for _, w := range s.run.Writes {
		writes[w.Key] = append(writes[w.Key], w)
	}

	for _, v := range s.run.LocalViews {
		views[v.Key] = append(views[v.Key], v)
	}
	byKey := reportedGrantsByKey(s.run)
	released := releasedGrants(s.run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		k := keyUse{key: key, firstUse: byKey[key], writes: writes[key], views: views[key]}
		slices.SortStableFunc(k.writes, func(a, b history.Write) int { return cmp.Compare(a.At, b.At) })
		k.findWritesAfterRelease(result)
		for _, grant := range slices.SortedFunc(maps.Keys(k.firstUse), reportedGrant.compare) {
			k.findContinuedWrites(grant, result)

			// Count the grants that really tested the program: another holder took the key without a release, and the
			// former owner then ran for long enough to show whether it would keep writing.
			observedUntil := k.observedLongEnoughAt(grant)
			lostToAnother := observedUntil != endOfTime && !released[grantID{key, grant.epoch}]
			if lostToAnother && survived(s.run, grant.holder, k.firstUse[grant], observedUntil) {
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

// releasedGrants returns the grants that their holders gave up.
func releasedGrants(run history.Run) map[grantID]bool {
	released := map[grantID]bool{}
	for _, v := range run.LocalViews {
		if v.Released {
			released[grantID{v.Key, v.Epoch}] = true
		}
	}
	for _, w := range run.Watched {
		if w.Event == lease.Released.String() {
			released[grantID{w.Key, w.Epoch}] = true
		}
	}
	return released
}

// survived reports whether a holder's process existed throughout an interval.
func survived(run history.Run, holder string, from, until time.Duration) bool {
	return !slices.ContainsFunc(run.Events, func(e history.NodeEvent) bool {
		during := e.At >= from && e.At < until
		return e.Node == holder && e.What == "exited" && during
	})
}

// keyUse is what the holders reported about one key.
type keyUse struct {
	key      string
	firstUse map[reportedGrant]time.Duration // the first use of each grant
	writes   []history.Write                 // in time order
	views    []history.LocalView
}

// laterEpochUsedAt returns when an epoch above grant.epoch was first used, or endOfTime if none was. It considers
// only the holders for which includes() returns true.
func (k keyUse) laterEpochUsedAt(grant reportedGrant, includes func(holder string) bool) time.Duration {
	at := endOfTime
	for next, firstUse := range k.firstUse {
		if next.epoch > grant.epoch && includes(next.holder) {
			at = min(at, firstUse)
		}
	}
	return at
}

// observedLongEnoughAt returns when both minObserved and minObservedRounds had passed since another holder took
// over from grant, or endOfTime if they never did.
func (k keyUse) observedLongEnoughAt(grant reportedGrant) time.Duration {
	takenOverAt := k.laterEpochUsedAt(grant, func(holder string) bool { return holder != grant.holder })
	rounds, nextRound := 0, takenOverAt
	for _, w := range k.writes {
		if w.Token > grant.epoch && w.At >= nextRound {
			nextRound = w.At + history.RoundInterval
			rounds++
			if rounds == minObservedRounds {
				return max(w.At, takenOverAt+minObserved)
			}
		}
	}
	return endOfTime
}

// findWritesAfterRelease finds holders that released a valid lease before their work had ended.
func (k keyUse) findWritesAfterRelease(result *checkResult) {
	for _, v := range k.views {
		if !v.Released {
			continue
		}
		late := func(w history.Write) bool { return w.Holder == v.Holder && w.Token == v.Epoch && w.At > v.Until }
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
//
// A slow resource can spread writes in flight over a long time. So a new round counts only if the new owner has
// written since the previous one. If o is a write of the old owner and N one of the new, "N o o o o N" is a
// single round. "N o N o N o" is three, if they are far enough apart.
//
// If the old owner has acquired the key again, but still writes with its old epoch, there is no N. Its rounds
// then count without one.
func (k keyUse) findContinuedWrites(grant reportedGrant, result *checkResult) {
	supersededAt := k.laterEpochUsedAt(grant, func(string) bool { return true })
	reacquiredAt := k.laterEpochUsedAt(grant, func(holder string) bool { return holder == grant.holder })
	var lateWrites, rounds int
	var lastLateAt, nextRound time.Duration
	successorWrote := true // so that the first late write starts a round
	for _, w := range k.writes {
		if w.Token > grant.epoch {
			successorWrote = true
		}
		withGrant := w.Holder == grant.holder && w.Token == grant.epoch
		if w.At <= supersededAt || !withGrant {
			continue
		}

		lateWrites++
		lastLateAt = w.At
		hasReacquired := w.At > reacquiredAt
		previousRoundOver := w.At >= nextRound
		if previousRoundOver && (successorWrote || hasReacquired) {
			rounds++
			nextRound = w.At + history.RoundInterval
			successorWrote = false
		}
	}

	if rounds > maxLateRounds {
		result.violation(Violation{
			Key:   k.key,
			From:  supersededAt,
			Until: lastLateAt,
			Text: fmt.Sprintf(
				"%q kept writing with epoch %d after it was superseded (%d writes in %v): "+
					"stop when the lease ends, and use the current lease's epoch",
				grant.holder, grant.epoch, lateWrites, brief(lastLateAt-supersededAt)),
		})
	}
}
