package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// localViews finds holders that considered a lease valid after it had ended, or for longer than any
// response allowed. That is a violation even if no other holder took over.
//
// Responses to holders are not recorded, so the limits come from watch events: when a grant had
// ended at the latest, and its expiry on the cluster clock. The last call plus the TTL is not a
// limit, because a retried acquire can return late, with the time remaining on a clock that has
// since fallen behind. After an immediate eviction, a holder may rely on the lease's previous
// expiry.
func localViews(s *subject, f *checkResult) {
	progress := gatherPace(s.run)
	ofGrants := watchedGrants(s, progress)
	bounded := 0
	for _, b := range s.run.LocalViews {
		l := ofGrants[grantID{b.Key, b.Epoch}]
		if l == nil {
			continue
		}
		if l.over > 0 || l.whole {
			f.Examined++
		}
		if l.over > 0 && b.Until > l.over+rounding && !s.grants[b.Key].evictedImmediately(b.Epoch, l.over) {
			f.violation(Violation{Key: b.Key, From: l.over, Until: b.Until, Text: fmt.Sprintf(
				"%q held until %v with epoch %d, but a watcher saw the lease end %v earlier", b.Holder, brief(b.Until), b.Epoch, brief(b.Until-l.over))})
			continue
		}
		if !l.whole {
			continue
		}
		bounded++
		if bound := progress.latestEnd(l.last, l.until); b.Until > bound+rounding {
			f.violation(Violation{Key: b.Key, From: bound, Until: b.Until, Text: fmt.Sprintf(
				"%q held until %v with epoch %d, %v longer than any response allows: the lease ended at clock %d ms", b.Holder, brief(b.Until), b.Epoch, brief(b.Until-bound), l.until.Millis())})
		}
	}
	f.note("%d with a fully observed lease", bounded)
}

type grantID struct {
	key   string
	epoch uint64
}

// watchedGrant summarizes the watch events of a grant.
type watchedGrant struct {
	// over is when a watcher first saw the grant end, or 0.
	over time.Duration
	// last is the time of the last acquire or renewal, and until is the resulting expiry.
	last, until lease.Instant
	// whole is set if one watcher received all of the grant's events, and no session may still extend it.
	whole bool
}

// extendBySession accounts for the session's renewals between a lease's own renewal and its next
// event. An event that shortens the lease hides their effect, which is at most one TTL.
func (l *watchedGrant) extendBySession(renewal, next history.Watched) {
	until := next.LeaseUntil
	if next.Event == lease.Released.String() || next.Event == lease.Evicted.String() && until <= next.At {
		until = next.At.Add(renewal.LeaseUntil.Sub(renewal.At))
	}
	l.until = max(l.until, until)
}

func watchedGrants(s *subject, p pace) map[grantID]*watchedGrant {
	all := map[grantID]*watchedGrant{}
	of := func(w history.Watched) *watchedGrant {
		g := grantID{w.Key, w.Epoch}
		if all[g] == nil {
			all[g] = &watchedGrant{}
		}
		return all[g]
	}
	ends := func(l *watchedGrant, w history.Watched) {
		if l.over == 0 || w.When < l.over {
			l.over = w.When
		}
	}
	for _, segment := range gatherSegments(s, &checkResult{}) {
		begun := map[grantID]bool{}               // grants that this watcher saw from the start
		attached := map[grantID]history.Watched{} // the last renewal of each attached lease
		for _, w := range segment.events {
			l := of(w)
			g := grantID{w.Key, w.Epoch}
			if renewal, ok := attached[g]; ok {
				l.extendBySession(renewal, w)
				delete(attached, g)
			}
			if w.Session != 0 && w.Event == lease.Renewed.String() {
				attached[g] = w
			}
			switch w.Event {
			case lease.Acquired.String():
				begun[g] = true
				if before := all[grantID{w.Key, w.Epoch - 1}]; before != nil {
					ends(before, w)
				}
			case lease.Evicted.String():
				if w.LeaseUntil > w.At {
					continue // the expiry is unchanged
				}
				ends(l, w)
				l.whole = l.whole || segment.renewals && begun[g]
				continue
			case lease.Retired.String():
				ends(l, w)
				continue
			case lease.Released.String(), lease.Expired.String():
				ends(l, w)
				delayed := w.LeaseUntil > w.At // an eviction or another release can still follow
				l.whole = l.whole || segment.renewals && begun[g] && !delayed
				continue
			case lease.Forgotten.String():
				continue // the expiry is unchanged
			}
			if w.LeaseUntil > l.until {
				l.last = w.At
				l.until = w.LeaseUntil
			}
		}
		for g := range begun {
			all[g].whole = all[g].whole || segment.renewals && segment.until >= p.lastIndex && attached[g].Session == 0
		}
	}
	return all
}

// pace is the observed progress of the cluster clock.
type pace struct {
	samples   []clockSample // sorted by harness time
	ended     time.Duration
	lastIndex uint64 // of the stored history
}

// clockSample is a cluster time that the log had reached by a harness time.
type clockSample struct {
	instant lease.Instant
	by      time.Duration
}

func gatherPace(run history.Run) pace {
	p := pace{ended: run.Info.Length}
	for _, t := range readingOf(run.Ops) {
		if t.Kind != history.Get { // a read's clock can be lost in a failover
			p.samples = append(p.samples, clockSample{t.least, t.Return})
		}
		p.ended = max(p.ended, t.Return)
	}
	for _, w := range run.Watched {
		if w.Mark == history.WatchEvent {
			p.samples = append(p.samples, clockSample{w.At, w.When})
		}
		p.ended = max(p.ended, w.When)
	}
	for _, e := range run.Stored {
		p.lastIndex = max(p.lastIndex, e.Index)
	}
	slices.SortFunc(p.samples, func(a, b clockSample) int { return cmp.Compare(a.by, b.by) })
	return p
}

// latestEnd returns the latest harness time to which a response at or after cluster time from can
// extend a local view, for a lease that expires at until. That is when the clock was seen to reach
// until. If it never was, it is the maximum, over all response times, of the time remaining on the
// clock as observed by then.
func (p pace) latestEnd(from, until lease.Instant) time.Duration {
	var latest time.Duration
	now := from
	for _, t := range p.samples {
		latest = max(latest, t.by+until.Sub(now))
		if t.instant >= until {
			return t.by
		}
		now = max(now, t.instant)
	}
	return max(latest, p.ended+until.Sub(now))
}
