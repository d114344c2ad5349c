package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// watched checks each watcher's events for internal consistency, and compares them with the stored
// history, the responses and the other watchers.
func watched(s *subject, result *checkResult) {
	if len(s.run.Watched) == 0 {
		if anyChanged(s.run.Ops) {
			result.inconclusive("the run has no watchers")
		}
		return
	}

	checkAdminResults(s, result)
	checkBackups(s.run, result)
	segments := gatherSegments(s, result)
	facts := gatherFacts(s)
	checkLogClock(s.run, result)
	for _, seg := range segments {
		result.Examined += len(seg.events)
		seg.walk(s, result)                // can each event follow the previous one?
		facts.compare(seg, result)         // do the events match the stored history and the responses?
		seg.checkListing(segments, result) // does the listing match what other watchers knew?
	}

	for i, seg := range segments {
		for _, other := range segments[i+1:] {
			if seg.watcher != other.watcher {
				compareWatchers(seg, other, result)
			}
		}
	}
}

// segment is an uninterrupted part of a watch: a listing of all records, and the events after it. A watcher
// begins a new segment whenever it lists again. A backup is recorded as a segment without events.
type segment struct {
	watcher      string
	seesRenewals bool // the watcher requested renewal events

	fromIndex  uint64        // the log index of the listing
	untilIndex uint64        // the watcher has received all events up to and including this index
	startClock lease.Instant // the cluster time at fromIndex
	endClock   lease.Instant // the cluster time at untilIndex

	listed []history.Watched
	events []history.Watched
	// untilBefore[i] is what untilIndex was when events[i] arrived. So events[i] must have a higher index.
	untilBefore []uint64
}

// hasAllChangesUntil reports whether the segment reaches index, and omits no kind of event.
func (s *segment) hasAllChangesUntil(index uint64) bool {
	return s.seesRenewals && s.untilIndex >= index
}

// segments returns the segments of all watchers. It ignores any problems with them, which [watched] reports.
func (s *subject) segments() []*segment { return gatherSegments(s, &checkResult{}) }

// gatherSegments returns the segments of all watchers. The check is inconclusive if a watcher's recording has gaps, or
// ends before the cluster's stored history does. It fails if the cluster refused to resume a watch from a position that
// the cluster itself had delivered.
func gatherSegments(s *subject, result *checkResult) []*segment {
	byWatcher := map[string][]history.Watched{}
	var names []string
	for _, w := range s.run.Watched {
		if byWatcher[w.Watcher] == nil {
			names = append(names, w.Watcher)
		}
		byWatcher[w.Watcher] = append(byWatcher[w.Watcher], w)
	}

	var lastStoredIndex uint64
	for _, e := range s.run.Stored {
		lastStoredIndex = max(lastStoredIndex, e.Index)
	}
	var all []*segment
	for _, name := range names {
		segments, whole := segmentsOf(byWatcher[name], result)
		all = append(all, segments...)
		isBackup := slices.ContainsFunc(byWatcher[name], func(w history.Watched) bool {
			return w.Mark == history.WatchSaved
		})
		switch {
		case !whole:
			result.inconclusive("entries of %s are missing", name)
		case isBackup: // it has no events, so it need not reach the end
		case len(segments) == 0:
			result.inconclusive("%s received nothing", name)
		case segments[len(segments)-1].untilIndex < lastStoredIndex:
			result.inconclusive("%s reached only index %d of %d",
				name, segments[len(segments)-1].untilIndex, lastStoredIndex)
		}
	}
	return all
}

// segmentsOf splits one watcher's entries into segments. whole is false if entries are missing.
//
// An entry's mark says what it is. WatchReset begins a listing, and WatchSaved a backup. WatchReached confirms
// that all events up to an index have arrived.
func segmentsOf(all []history.Watched, result *checkResult) (segments []*segment, whole bool) {
	var current *segment
	for i, w := range all {
		switch {
		case w.Seq != i+1:
			return segments, false
		case w.Mark == history.WatchRejected:
			result.violation(Violation{
				From:  w.When,
				Until: w.When,
				Text: fmt.Sprintf("%s could not resume after index %d, which it had received: %s",
					w.Watcher, w.Index, w.Error),
			})
		case w.Mark == history.WatchReset || w.Mark == history.WatchSaved:
			current = &segment{
				watcher:      w.Watcher,
				seesRenewals: w.Renewals,
				fromIndex:    w.Index,
				startClock:   w.At,
				untilIndex:   w.Index,
				endClock:     w.At,
			}
			segments = append(segments, current)
		case current == nil: // before the first listing
		case w.Mark == history.WatchListed:
			current.listed = append(current.listed, w)
		case w.Mark == history.WatchEvent:
			current.events = append(current.events, w)
			current.untilBefore = append(current.untilBefore, current.untilIndex)
		case w.Mark == history.WatchReached:
			current.untilIndex = w.Index
			current.endClock = w.At
		}
	}
	return segments, true
}

// compareWatchers checks that two watchers received the same events in the part of the log that both segments cover. It
// reports only the first difference.
func compareWatchers(a, b *segment, result *checkResult) {
	from := max(a.fromIndex, b.fromIndex)
	until := min(a.untilIndex, b.untilIndex)
	seesRenewals := a.seesRenewals && b.seesRenewals
	first := a.within(from, until, seesRenewals)
	second := b.within(from, until, seesRenewals)
	for i := range max(len(first), len(second)) {
		switch {
		case i >= len(first):
			result.violation(watchViolation(second[i], "%s received %s, but %s received nothing more up to index %d",
				b.watcher, eventText(second[i]), a.watcher, until))
		case i >= len(second):
			result.violation(watchViolation(first[i], "%s received %s, but %s received nothing more up to index %d",
				a.watcher, eventText(first[i]), b.watcher, until))
		case !sameEvent(first[i], second[i]):
			result.violation(watchViolation(first[i], "%s received %s where %s received %s",
				a.watcher, eventText(first[i]), b.watcher, eventText(second[i])))
		default:
			continue
		}
		return // later events would mismatch too
	}
}

// within returns the events with a log index after from and up to until. It omits renewals unless seesRenewals
// is set.
func (s *segment) within(from, until uint64, seesRenewals bool) (events []history.Watched) {
	for _, w := range s.events {
		wanted := seesRenewals || w.Event != lease.Renewed.String()
		if w.Index > from && w.Index <= until && wanted {
			events = append(events, w)
		}
	}
	return events
}

func sameEvent(a, b history.Watched) bool {
	sameOccurrence := a.Event == b.Event && a.Index == b.Index && a.At == b.At
	sameGrant := a.Key == b.Key && a.Owner == b.Owner && a.Epoch == b.Epoch
	sameExpiry := a.LeaseUntil == b.LeaseUntil && a.Session == b.Session
	sameState := sameExpiry && a.Floor == b.Floor && a.Evicted == b.Evicted
	return sameOccurrence && sameGrant && sameState
}

// watchViolation returns a violation at the event w.
func watchViolation(w history.Watched, format string, args ...any) Violation {
	return Violation{Key: w.Key, From: w.When, Until: w.When, Text: fmt.Sprintf(format, args...)}
}

func eventText(w history.Watched) string {
	return fmt.Sprintf("%s %q epoch %d of %q until %d ms (index %d, clock %d ms)",
		w.Event, w.Key, w.Epoch, w.Owner, w.LeaseUntil.Millis(), w.Index, w.At.Millis())
}
