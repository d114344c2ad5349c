package check

import (
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file is the part of [wellFormed] that checks what watchers have recorded. Each entry has a "mark" that
// says what it is, such as a listed record or an event, and that determines which of its fields are set.
//
// A watcher's entries start with WatchBegan. A backup is recorded like a watcher: WatchBegan, WatchSaved, and
// then a WatchListed entry for each record.

// checkWatchEntries validates the recorded watch entries.
func checkWatchEntries(run history.Run, result *checkResult) {
	last := map[string]history.Watched{}
	backups := map[string]bool{}
	for _, w := range run.Watched {
		result.Examined++
		before, began := last[w.Watcher]
		problem := malformedMark(w)
		switch {
		case problem != "": // report only the first problem
		case began && w.Mark == history.WatchBegan, !began && w.Mark != history.WatchBegan:
			problem = "a watcher must have exactly one start entry, before all others"
		case backups[w.Watcher] && w.Mark != history.WatchListed:
			problem = "a backup can contain only records"
		case began && w.When < before.When:
			problem = "its time precedes the previous entry"
		case began && w.Renewals != before.Renewals:
			problem = "the renewals option changed"
		}
		if problem != "" {
			result.violation(watchViolation(w, "%s, entry %d (%s) is invalid: %s", w.Watcher, w.Seq, w.Mark, problem))
		}
		last[w.Watcher] = w
		if w.Mark == history.WatchSaved {
			backups[w.Watcher] = true
		}
	}
}

// malformedMark returns why w's fields are invalid for its mark, or "".
func malformedMark(w history.Watched) string {
	_, isEvent := protocol.ParseEventKind(w.Event)
	hasGrant := w.Owner != "" && w.Epoch > 0 && w.LeaseUntil > 0
	noGrant := w.Owner == "" && w.Epoch == 0 && w.LeaseUntil == 0
	noState := noGrant && w.Floor == 0 && !w.Evicted
	noRecord := w.Key == "" && noState
	noPosition := w.Index == 0 && w.At == 0
	noText := w.Event == "" && w.Error == ""

	var fits bool
	switch w.Mark {
	case history.WatchBegan:
		fits = noRecord && noPosition && noText
	case history.WatchReset, history.WatchSaved, history.WatchReached:
		fits = noRecord && w.Index > 0 && noText
	case history.WatchListed:
		listsKey := w.Key != "" && (hasGrant || noState) // a key that was retired has no state
		fits = listsKey && noPosition && noText
	case history.WatchEvent:
		describesEvent := isEvent && w.Key != "" && hasGrant
		hasPosition := w.Index > 0 && w.At > 0
		fits = describesEvent && hasPosition && w.Error == ""
	case history.WatchRejected:
		onlyError := w.Event == "" && w.Error != ""
		fits = noRecord && w.At == 0 && onlyError
	default:
		return "unknown mark"
	}

	if !fits {
		return "its fields do not match its mark"
	}
	return ""
}
