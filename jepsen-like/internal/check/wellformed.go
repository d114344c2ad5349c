package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// wellFormed checks that the history has no missing, duplicate or malformed entries. The other
// checkers rely on that.
func wellFormed(s *subject, result *checkResult) {
	operations(s.run, result)
	for _, view := range s.run.LocalViews {
		result.Examined++
		validInterval := view.From >= 0 && view.Until > view.From
		if !validInterval || view.Epoch == 0 || view.Holder == "" {
			result.violation(Violation{
				Key:   view.Key,
				From:  view.From,
				Until: view.Until,
				Text: fmt.Sprintf("invalid local view: holder %q, epoch %d, from %v to %v",
					view.Holder, view.Epoch, view.From, view.Until),
			})
		}
	}

	for _, fault := range s.run.Faults {
		result.Examined++
		if fault.From < 0 || fault.Until < fault.From {
			result.violation(Violation{
				From:  fault.From,
				Until: fault.Until,
				Text:  fmt.Sprintf("fault %s has an invalid interval: %v to %v", fault.Kind, fault.From, fault.Until),
			})
		}
	}
	knownNodes(s.run, result)
	phases(s.run, result)
	watcherLines(s.run, result)
}

// knownNodes checks that every node in the history is listed in the run's info.
func knownNodes(run history.Run, result *checkResult) {
	named := map[string]bool{}
	for _, op := range run.Ops {
		named[op.Node] = true
	}
	for _, d := range run.Digests {
		named[d.Node] = true
	}

	for _, r := range run.Recoveries {
		named[r.Node] = true
	}
	for _, w := range run.Watched {
		named[w.Node] = true
	}

	delete(named, "") // the client chose
	if len(run.Info.Nodes) == 0 && len(named) > 0 {
		result.unknown("the run does not list its nodes")
		return
	}
	for _, node := range slices.Sorted(maps.Keys(named)) {
		if !slices.Contains(run.Info.Nodes, node) {
			result.violation(Violation{Text: fmt.Sprintf("the history refers to unknown node %q", node)})
		}
	}
}

// operations validates the recorded client operations.
func operations(run history.Run, result *checkResult) {
	ids := map[int]history.Op{}
	last := map[string]history.Op{}
	attempts := map[string]history.Op{}
	highest := 0
	for _, op := range byCall(run.Ops) {
		result.Examined++
		if problem := malformed(op); problem != "" {
			text := fmt.Sprintf("operation %d (%s by %q) %s", op.ID, op.Kind, op.Client, problem)
			result.violation(opViolation(text, op))
		}
		if other, twice := ids[op.ID]; twice {
			result.violation(opViolation(fmt.Sprintf("duplicate operation ID %d", op.ID), other, op))
		}
		ids[op.ID] = op
		highest = max(highest, op.ID)
		if before, known := last[op.Client]; known && op.Call < before.Return && !sameBatch(before, op) {
			text := fmt.Sprintf("client %q has concurrent operations %d and %d", op.Client, before.ID, op.ID)
			result.violation(opViolation(text, before, op))
		}
		last[op.Client] = op
		if first, known := attempts[op.RequestID]; known && op.RequestID != "" && first.Key != op.Key {
			text := fmt.Sprintf("operations %d and %d use one request ID for different keys", first.ID, op.ID)
			result.violation(opViolation(text, first, op))
		}
		attempts[op.RequestID] = op
	}
	if missing := highest - len(ids); missing > 0 {
		result.unknown("%d operations are missing", missing)
	}
}

// sameBatch reports whether a and b are two keys of one retire call.
func sameBatch(a, b history.Op) bool {
	bothRetire := a.Kind.Op() == lease.OpRetire && a.Kind == b.Kind
	sameInterval := a.Call == b.Call && a.Return == b.Return
	return bothRetire && sameInterval && a.Key != b.Key
}

// malformed returns why op is malformed, or "".
func malformed(op history.Op) string {
	identified := op.ID >= 1 && op.Client != "" && op.Key != ""
	validInterval := op.Call >= 0 && op.Return >= op.Call
	hasRecordFields := op.Record.Epoch != 0 || op.Record.Key != "" || op.Remaining != 0
	hasSuccessFields := op.Now != 0 || op.Changed

	switch {
	case !identified || !validInterval || op.Attempts < 0:
		return "has an invalid ID, client, key, time or attempt count"
	case op.Outcome != history.Invalid && !matchesKind(op):
		return "has arguments or an outcome that do not match its kind"
	case hasRecord(op) && op.Record.Key != op.Key:
		return fmt.Sprintf("returned the wrong key %q", op.Record.Key)
	case !hasRecord(op) && (hasRecordFields || hasSuccessFields):
		return "failed, but has a result"
	case isRejection(op) && hasSuccessFields:
		return "was rejected, but has fields of a successful result"
	case op.Remaining < 0 || op.Outcome == history.OK && op.Error != "":
		return "has a negative remaining time, or succeeded with an error"
	default:
		return ""
	}
}

// matchesKind reports whether op's arguments and outcome are valid for its kind.
func matchesKind(op history.Op) bool {
	if op.TTL < 0 {
		return false
	}
	if op.RequestID != "" && op.Kind != history.Acquire {
		return false
	}
	if op.Changed && isRead(op) {
		return false
	}

	has := arguments{owner: op.Owner != "", epoch: op.Epoch > 0, ttl: op.TTL > 0}
	return has == argumentsOf(op.Kind) && !slices.Contains(impossibleOutcomes(op.Kind), op.Outcome)
}

// arguments says which arguments an operation has.
type arguments struct{ owner, epoch, ttl bool }

func argumentsOf(kind history.Kind) arguments {
	switch kind {
	case history.Get, history.GetStale, history.Retire, history.RetireWithFloor:
		return arguments{}
	case history.Acquire:
		return arguments{owner: true, ttl: true}
	case history.Evict, history.EvictNow:
		return arguments{epoch: true}
	case history.Renew:
		return arguments{owner: true, epoch: true, ttl: true}
	default: // release and forget
		return arguments{owner: true, epoch: true}
	}
}

func impossibleOutcomes(kind history.Kind) []history.Outcome {
	switch kind {
	case history.Get, history.GetStale:
		return []history.Outcome{history.Held, history.Lost, history.Exhausted, history.InUse}
	case history.Acquire:
		return []history.Outcome{history.InUse}
	case history.Retire, history.RetireWithFloor:
		return []history.Outcome{history.Lost}
	default: // the operations that name an epoch
		return []history.Outcome{history.Held, history.Exhausted, history.InUse}
	}
}

// phases validates the recorded recoveries. The last phase can be incomplete if the run was
// interrupted.
func phases(run history.Run, result *checkResult) {
	served := map[int64]map[string]bool{} // of each phase
	last := int64(-1)
	for _, r := range run.Recoveries {
		result.Examined++
		healed := int64(r.Healed)
		last = max(last, healed)
		if served[healed] == nil {
			served[healed] = map[string]bool{}
		}
		if served[healed][r.Node] || r.Served >= 0 && r.Served < r.Healed {
			result.violation(Violation{
				From:  r.Healed,
				Until: max(r.Healed, r.Served),
				Text:  fmt.Sprintf("node %q recovered twice in one phase, or before faults healed", r.Node),
			})
		}
		served[healed][r.Node] = true
	}

	for _, healed := range slices.Sorted(maps.Keys(served)) {
		if nodes := served[healed]; healed != last && len(nodes) < len(run.Info.Nodes) {
			result.unknown("a phase has recoveries for only %d nodes", len(nodes))
		}
	}
}

// watcherLines validates the recorded watch entries.
func watcherLines(run history.Run, result *checkResult) {
	last := map[string]history.Watched{}
	backups := map[string]bool{}
	for _, w := range run.Watched {
		result.Examined++
		before, began := last[w.Watcher]
		problem := malformedMark(w)
		switch {
		case problem != "":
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
	_, isEvent := lease.ParseEventKind(w.Event)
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
