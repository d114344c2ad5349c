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

// Writes in flight may arrive after a takeover, in any number and with any delay. A holder has
// failed to stop only if they keep coming: in more than maxLateRounds rounds that are at least
// [history.RoundInterval] apart, while the new owner makes progress in between.
const maxLateRounds = 5

// To show that it has stopped, a former owner must outlive a takeover by minObserved, and by
// minObservedRounds of its successors. With fewer, it might not have exceeded maxLateRounds yet.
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
	byKey := heldByKey(s.run)
	released := releasedGrants(s.run)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		k := keyUse{key: key, first: byKey[key], writes: writes[key], views: views[key]}
		slices.SortStableFunc(k.writes, func(a, b history.Write) int { return cmp.Compare(a.At, b.At) })
		k.writesAfterRelease(result)
		for _, g := range slices.SortedFunc(maps.Keys(k.first), held.compare) {
			k.keepsWriting(g, result)
			// Only a lease that was lost by a holder that kept running is evidence.
			at := k.observed(g)
			if at != ever && !released[grantID{key, g.epoch}] && survived(s.run, g.holder, k.first[g], at) {
				result.Examined++
			}
		}
	}

	for _, e := range s.run.Events {
		if e.What == history.NoTakeover {
			result.unknown("%s", e.Detail)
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
	key    string
	first  map[held]time.Duration // the first use of each grant
	writes []history.Write        // in time order
	views  []history.LocalView
}

// superseded returns when an epoch after g's was first used, by a holder for which by returns true. If that
// never happened, it returns the constant ever, which is later than any time.
func (k keyUse) superseded(g held, by func(holder string) bool) time.Duration {
	at := ever
	for next, first := range k.first {
		if next.epoch > g.epoch && by(next.holder) {
			at = min(at, first)
		}
	}
	return at
}

// observed returns when g had been taken over for long enough to judge its holder, or ever.
func (k keyUse) observed(g held) time.Duration {
	at := k.superseded(g, func(holder string) bool { return holder != g.holder })
	n, nextRound := 0, at
	for _, w := range k.writes {
		if w.Token > g.epoch && w.At >= nextRound {
			nextRound = w.At + history.RoundInterval
			n++
			if n == minObservedRounds {
				return max(w.At, at+minObserved)
			}
		}
	}
	return ever
}

// writesAfterRelease finds holders that released a valid lease before their work had ended.
func (k keyUse) writesAfterRelease(result *checkResult) {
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

// keepsWriting finds a holder that continued to write with g after a later epoch was in use.
//
// It counts rounds instead of writes. If o is a write of the old owner and N one of the new, "N o o o o N" is a
// single round, which requests in flight can explain. "N o N o N o" is three, if they are far enough apart.
// Once the old owner has a later epoch itself, its rounds count without any N in between.
func (k keyUse) keepsWriting(g held, result *checkResult) {
	supersededAt := k.superseded(g, func(string) bool { return true })
	reacquired := k.superseded(g, func(holder string) bool { return holder == g.holder })
	var lateWrites, rounds int
	var lastLateAt, nextRound time.Duration
	successorWrote := true
	for _, w := range k.writes {
		if w.Token > g.epoch {
			successorWrote = true
		}
		withGrant := w.Holder == g.holder && w.Token == g.epoch
		if w.At <= supersededAt || !withGrant {
			continue
		}

		lateWrites++
		lastLateAt = w.At
		if w.At >= nextRound && (successorWrote || w.At > reacquired) {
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
				g.holder, g.epoch, lateWrites, brief(lastLateAt-supersededAt)),
		})
	}
}
