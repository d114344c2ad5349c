package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// watched checks each watcher's events for internal consistency, and compares them with the stored
// history, the responses and the other watchers.
func watched(s *subject, f *checkResult) {
	if len(s.run.Watched) == 0 {
		if anyChanged(s.run.Ops) {
			f.unknown("the run has no watchers")
		}
		return
	}
	checkAdminResults(s, f)
	checkBackups(s.run, f)
	segments := gatherSegments(s, f)
	facts := gatherFacts(s)
	logClock(s.run, f)
	for _, one := range segments {
		f.Examined += len(one.events)
		one.walk(s, f)
		facts.compare(one, f)
		one.listings(segments, f)
	}
	for i, one := range segments {
		for _, other := range segments[i+1:] {
			if one.watcher != other.watcher {
				agree(one, other, f)
			}
		}
	}
}

// segment is one watcher's listing at index from, and its events in (from, until].
type segment struct {
	watcher  string
	renewals bool
	from     uint64
	began    lease.Instant // the clock at from
	until    uint64
	ended    lease.Instant // the clock at until
	listed   []history.Watched
	events   []history.Watched
	// floors holds the watcher's position before each event.
	floors []uint64
}

// gatherSegments groups the watch entries by watcher and listing. Missing entries make the check
// inconclusive; a rejected resume is a violation.
func gatherSegments(s *subject, f *checkResult) []*segment {
	byWatcher := map[string][]history.Watched{}
	var names []string
	for _, w := range s.run.Watched {
		if byWatcher[w.Watcher] == nil {
			names = append(names, w.Watcher)
		}
		byWatcher[w.Watcher] = append(byWatcher[w.Watcher], w)
	}
	var last uint64
	for _, e := range s.run.Stored {
		last = max(last, e.Index)
	}
	var all []*segment
	for _, name := range names {
		mine, whole := segmentsOf(byWatcher[name], f)
		all = append(all, mine...)
		switch {
		case !whole:
			f.unknown("entries of %s are missing", name)
		case slices.ContainsFunc(byWatcher[name], func(w history.Watched) bool { return w.Mark == history.WatchSaved }): // a backup has no events
		case len(mine) == 0:
			f.unknown("%s received nothing", name)
		case mine[len(mine)-1].until < last:
			f.unknown("%s reached only index %d of %d", name, mine[len(mine)-1].until, last)
		}
	}
	return all
}

// segmentsOf splits one watcher's entries into segments. whole is false if entries are missing.
func segmentsOf(all []history.Watched, f *checkResult) (segments []*segment, whole bool) {
	var now *segment
	var reached uint64
	for i, w := range all {
		switch {
		case w.Seq != i+1:
			return segments, false
		case w.Mark == history.WatchRejected:
			f.violation(Violation{From: w.When, Until: w.When, Text: fmt.Sprintf("%s could not resume after index %d, which it had received: %s", w.Watcher, w.Index, w.Error)})
		case w.Mark == history.WatchReset || w.Mark == history.WatchSaved:
			now, reached = &segment{watcher: w.Watcher, renewals: w.Renewals, from: w.Index, began: w.At, until: w.Index, ended: w.At}, w.Index
			segments = append(segments, now)
		case now == nil: // before the first listing
		case w.Mark == history.WatchListed:
			now.listed = append(now.listed, w)
		case w.Mark == history.WatchEvent:
			now.events, now.floors = append(now.events, w), append(now.floors, reached)
		case w.Mark == history.WatchReached:
			now.until = w.Index
			now.ended = w.At
			reached = w.Index
		}
	}
	return segments, true
}

// agree compares two watchers' events over their common index range.
func agree(a, b *segment, f *checkResult) {
	from := max(a.from, b.from)
	until := min(a.until, b.until)
	renewals := a.renewals && b.renewals
	first := a.within(from, until, renewals)
	second := b.within(from, until, renewals)
	for i := range max(len(first), len(second)) {
		switch {
		case i >= len(first):
			f.violation(watchViolation(second[i], "%s received %s, but %s received nothing more up to index %d", b.watcher, eventText(second[i]), a.watcher, until))
		case i >= len(second):
			f.violation(watchViolation(first[i], "%s received %s, but %s received nothing more up to index %d", a.watcher, eventText(first[i]), b.watcher, until))
		case !sameEvent(first[i], second[i]):
			f.violation(watchViolation(first[i], "%s received %s where %s received %s", a.watcher, eventText(first[i]), b.watcher, eventText(second[i])))
		default:
			continue
		}
		return // later events would mismatch too
	}
}

// within returns the events of the entries after from and up to until.
func (s *segment) within(from, until uint64, renewals bool) (events []history.Watched) {
	for _, w := range s.events {
		if w.Index > from && w.Index <= until && (renewals || w.Event != lease.Renewed.String()) {
			events = append(events, w)
		}
	}
	return events
}

func sameEvent(a, b history.Watched) bool {
	return a.Event == b.Event && a.Key == b.Key && a.Owner == b.Owner && a.Epoch == b.Epoch && a.LeaseUntil == b.LeaseUntil &&
		a.Session == b.Session && a.Floor == b.Floor && a.Evicted == b.Evicted && a.Index == b.Index && a.At == b.At
}

// watchViolation returns a violation at the event w.
func watchViolation(w history.Watched, format string, args ...any) Violation {
	return Violation{Key: w.Key, From: w.When, Until: w.When, Text: fmt.Sprintf(format, args...)}
}

func eventText(w history.Watched) string {
	return fmt.Sprintf("%s %q epoch %d of %q until %d ms (index %d, clock %d ms)", w.Event, w.Key, w.Epoch, w.Owner, w.LeaseUntil.Millis(), w.Index, w.At.Millis())
}
