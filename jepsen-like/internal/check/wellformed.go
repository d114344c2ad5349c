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
func wellFormed(s *subject, f *checkResult) {
	operations(s.run, f)
	for _, b := range s.run.LocalViews {
		f.Examined++
		if b.From < 0 || b.Until <= b.From || b.Epoch == 0 || b.Holder == "" {
			f.violation(Violation{Key: b.Key, From: b.From, Until: b.Until, Text: fmt.Sprintf("invalid local view: holder %q, epoch %d, from %v to %v", b.Holder, b.Epoch, b.From, b.Until)})
		}
	}
	for _, fault := range s.run.Faults {
		f.Examined++
		if fault.From < 0 || fault.Until < fault.From {
			f.violation(Violation{From: fault.From, Until: fault.Until, Text: fmt.Sprintf("fault %s has an invalid interval: %v to %v", fault.Kind, fault.From, fault.Until)})
		}
	}
	knownNodes(s.run, f)
	phases(s.run, f)
	watcherLines(s.run, f)
}

// knownNodes checks that every node in the history is listed in the run's info.
func knownNodes(run history.Run, f *checkResult) {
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
		f.unknown("the run does not list its nodes")
		return
	}
	for _, node := range slices.Sorted(maps.Keys(named)) {
		if !slices.Contains(run.Info.Nodes, node) {
			f.violation(Violation{Text: fmt.Sprintf("the history refers to unknown node %q", node)})
		}
	}
}

// operations validates the recorded client operations.
func operations(run history.Run, f *checkResult) {
	ids := map[int]history.Op{}
	last := map[string]history.Op{}
	attempts := map[string]history.Op{}
	highest := 0
	for _, op := range byCall(run.Ops) {
		f.Examined++
		if problem := malformed(op); problem != "" {
			f.violation(opViolation(fmt.Sprintf("operation %d (%s by %q) %s", op.ID, op.Kind, op.Client, problem), op))
		}
		if other, twice := ids[op.ID]; twice {
			f.violation(opViolation(fmt.Sprintf("duplicate operation ID %d", op.ID), other, op))
		}
		ids[op.ID], highest = op, max(highest, op.ID)
		if before, known := last[op.Client]; known && op.Call < before.Return && !sameBatch(before, op) {
			f.violation(opViolation(fmt.Sprintf("client %q has concurrent operations %d and %d", op.Client, before.ID, op.ID), before, op))
		}
		last[op.Client] = op
		if first, known := attempts[op.RequestID]; known && op.RequestID != "" && first.Key != op.Key {
			f.violation(opViolation(fmt.Sprintf("operations %d and %d use one request ID for different keys", first.ID, op.ID), first, op))
		}
		attempts[op.RequestID] = op
	}
	if missing := highest - len(ids); missing > 0 {
		f.unknown("%d operations are missing", missing)
	}
}

// sameBatch reports whether a and b are two keys of one retire call.
func sameBatch(a, b history.Op) bool {
	return a.Kind.Op() == lease.OpRetire && a.Kind == b.Kind && a.Key != b.Key && a.Call == b.Call && a.Return == b.Return
}

// malformed returns why op is malformed, or "".
func malformed(op history.Op) string {
	rejected := op.Outcome == history.Held || op.Outcome == history.Lost
	switch {
	case op.ID < 1 || op.Client == "" || op.Key == "" || op.Call < 0 || op.Return < op.Call || op.Attempts < 0:
		return "has an invalid ID, client, key, time or attempt count"
	case op.Outcome != history.Invalid && !matchesKind(op):
		return "has arguments or an outcome that do not match its kind"
	case hasRecord(op) && op.Record.Key != op.Key:
		return fmt.Sprintf("returned the wrong key %q", op.Record.Key)
	case !hasRecord(op) && (op.Record.Epoch != 0 || op.Record.Key != "" || op.Now != 0 || op.Remaining != 0 || op.Changed):
		return "failed, but has a result"
	case rejected && (op.Now != 0 || op.Changed):
		return "was rejected, but has fields of a successful result"
	case op.Remaining < 0 || op.Outcome == history.OK && op.Error != "":
		return "has a negative remaining time, or succeeded with an error"
	default:
		return ""
	}
}

// matchesKind reports whether op's arguments and outcome are valid for its kind.
func matchesKind(op history.Op) bool {
	owns, grants := op.Owner != "", op.Epoch > 0
	switch op.Kind {
	case history.Get, history.GetStale:
		return !owns && !grants && op.TTL == 0 && op.RequestID == "" && !op.Changed && (op.Outcome == history.OK || !hasRecord(op)) && op.Outcome != history.Exhausted && op.Outcome != history.InUse
	case history.Acquire:
		return owns && !grants && op.TTL > 0 && op.Outcome != history.InUse
	case history.Evict, history.EvictNow:
		return !owns && grants && op.TTL == 0 && op.RequestID == "" && op.Outcome != history.Held && op.Outcome != history.Exhausted && op.Outcome != history.InUse
	case history.Retire, history.RetireWithFloor:
		return !owns && !grants && op.TTL == 0 && op.RequestID == "" && op.Outcome != history.Lost
	case history.Renew:
		return owns && grants && op.TTL > 0 && op.RequestID == "" && op.Outcome != history.Held && op.Outcome != history.Exhausted && op.Outcome != history.InUse
	default:
		return owns && grants && op.TTL == 0 && op.RequestID == "" && op.Outcome != history.Held && op.Outcome != history.Exhausted && op.Outcome != history.InUse
	}
}

// phases validates the recorded recoveries. The last phase can be incomplete if the run was
// interrupted.
func phases(run history.Run, f *checkResult) {
	served := map[int64]map[string]bool{} // of each phase
	last := int64(-1)
	for _, r := range run.Recoveries {
		f.Examined++
		healed := int64(r.Healed)
		last = max(last, healed)
		if served[healed] == nil {
			served[healed] = map[string]bool{}
		}
		if served[healed][r.Node] || r.Served >= 0 && r.Served < r.Healed {
			f.violation(Violation{From: r.Healed, Until: max(r.Healed, r.Served), Text: fmt.Sprintf("node %q recovered twice in one phase, or before faults healed", r.Node)})
		}
		served[healed][r.Node] = true
	}
	for _, healed := range slices.Sorted(maps.Keys(served)) {
		if nodes := served[healed]; healed != last && len(nodes) < len(run.Info.Nodes) {
			f.unknown("a phase has recoveries for only %d nodes", len(nodes))
		}
	}
}

// watcherLines validates the recorded watch entries.
func watcherLines(run history.Run, f *checkResult) {
	last, backups := map[string]history.Watched{}, map[string]bool{}
	for _, w := range run.Watched {
		f.Examined++
		before, began := last[w.Watcher]
		problem := malformedMark(w)
		switch {
		case problem != "":
		case began == (w.Mark == history.WatchBegan):
			problem = "a watcher must have exactly one start entry, before all others"
		case backups[w.Watcher] && w.Mark != history.WatchListed:
			problem = "a backup can contain only records"
		case began && w.When < before.When:
			problem = "its time precedes the previous entry"
		case began && w.Renewals != before.Renewals:
			problem = "the renewals option changed"
		}
		if problem != "" {
			f.violation(watchViolation(w, "%s, entry %d (%s) is invalid: %s", w.Watcher, w.Seq, w.Mark, problem))
		}
		last[w.Watcher], backups[w.Watcher] = w, backups[w.Watcher] || w.Mark == history.WatchSaved
	}
}

// malformedMark returns why w's fields are invalid for its mark, or "".
func malformedMark(w history.Watched) string {
	_, isEvent := lease.ParseEventKind(w.Event)
	record := w.Key != "" && w.Owner != "" && w.Epoch > 0 && w.LeaseUntil > 0
	noRecord := w.Key == "" && w.Owner == "" && w.Epoch == 0 && w.LeaseUntil == 0 && w.Floor == 0 && !w.Evicted
	place := w.Index > 0 && w.At > 0
	noPlace := w.Index == 0 && w.At == 0
	var fits bool
	switch w.Mark {
	case history.WatchBegan:
		fits = noRecord && noPlace && w.Event == "" && w.Error == ""
	case history.WatchReset, history.WatchSaved, history.WatchReached:
		fits = noRecord && w.Index > 0 && w.Event == "" && w.Error == ""
	case history.WatchListed:
		gone := w.Key != "" && w.Owner == "" && w.Epoch == 0 && w.LeaseUntil == 0 && w.Floor == 0 && !w.Evicted
		fits = (record || gone) && noPlace && w.Event == "" && w.Error == ""
	case history.WatchEvent:
		fits = record && place && isEvent && w.Error == ""
	case history.WatchRejected:
		fits = noRecord && w.At == 0 && w.Event == "" && w.Error != ""
	default:
		return "unknown mark"
	}
	if !fits {
		return "its fields do not match its mark"
	}
	return ""
}
