package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// staleReads checks that every stale read returns a state that once existed.
//
// A stale read is served from one node's own state, so it may be arbitrarily old. But each part of its record
// must come from an operation that was called before the read returned.
func staleReads(s *subject, result *checkResult) {
	states := watchedStates(s)
	for _, key := range s.fullyRecordedKeys {
		for _, op := range s.ops[key] {
			if op.Kind != history.GetStale || op.Outcome != history.OK {
				continue
			}
			result.Examined++
			read := staleRead{op: op, keyOps: s.ops[key], grants: s.grants[key], watched: states}
			if problem := read.firstProblem(); problem != "" {
				text := fmt.Sprintf("a stale read returned %s: %s", problem, model.Describe(op))
				result.violation(opViolation(text, op))
			}
		}
	}
}

// staleRead is one stale read, with what is known of its key. Each problem method returns what is wrong with one part
// of the response, or "" if nothing is.
type staleRead struct {
	op      history.Op
	keyOps  []history.Op // all operations on the key
	grants  *grants      // the operations that took effect or may have, by epoch
	watched grantStates  // the records that watchers saw, for each lease of which they missed no event
}

func (r staleRead) firstProblem() string {
	return cmp.Or(r.recordProblem(), r.remainingProblem(), r.watchProblem())
}

func (r staleRead) recordProblem() string {
	if r.op.Record.Epoch == 0 {
		return "" // every key was once without a record
	}
	return cmp.Or(r.grantProblem(), r.floorProblem(), r.evictionProblem(), r.expiryProblem())
}

func (r staleRead) grantProblem() string {
	record := r.op.Record
	if acquire, ok := r.grants.granted[record.Epoch]; ok && acquire.Call > r.op.Return {
		return "an epoch that was granted later"
	}
	if owner, ok := r.grants.owner[record.Epoch]; ok && owner != record.Owner {
		return fmt.Sprintf("epoch %d with an owner other than %q", record.Epoch, owner)
	}
	if !r.grants.mayBeGranted(record.Epoch, record.Owner) { // not even by an acquire without a response
		return "an epoch that its owner was not granted"
	}
	return ""
}

// floorProblem checks the record's floor, the epoch up to which its data counts as erased. Only a forget by the owner
// of that epoch sets it.
func (r staleRead) floorProblem() string {
	floor := r.op.Record.ForgottenAtEpoch
	if floor == 0 {
		return ""
	}
	if floor > r.op.Record.Epoch || !anyCalledBeforeReturn(r.grants.forgets[floor], r.op) {
		return "a floor that was never set"
	}
	return ""
}

func (r staleRead) evictionProblem() string {
	record := r.op.Record
	if record.Evicted && !anyCalledBeforeReturn(r.grants.evictions[record.Epoch], r.op) {
		return "an eviction that was never requested"
	}
	return ""
}

// expiryProblem checks that an operation other than a stale read has returned the same expiry. It can do so only if
// every acquire, renewal and release of that epoch got a response.
func (r staleRead) expiryProblem() string {
	record := r.op.Record
	showsExpiry := func(op history.Op) bool {
		sameExpiry := op.Record.Epoch == record.Epoch && op.Record.LeaseUntil.Millis() == record.LeaseUntil.Millis()
		return hasFreshRecord(op) && sameExpiry && op.Call <= r.op.Return
	}
	if r.grants.allExpiriesKnown(record.Epoch) && !slices.ContainsFunc(r.keyOps, showsExpiry) {
		return "an expiry that no operation produced"
	}
	return ""
}

// remainingProblem checks that the remaining time is the expiry minus the clock. Rounding may add 1 ms. The clock is
// that of one node, so it cannot be compared with other responses.
func (r staleRead) remainingProblem() string {
	if r.op.Now == 0 {
		return "" // the node has no clock reading
	}
	expected := r.op.Record.LeaseUntil.Millis() - r.op.Now.Millis()
	reported := ceilMillis(r.op.Remaining)
	endedEarly := reported == 0 && expected > 0
	mismatch := reported > 0 && reported != expected && reported != expected+1
	if endedEarly || mismatch {
		return fmt.Sprintf("%d ms remaining, but its clock implies %d ms", reported, expected)
	}
	return ""
}

func (r staleRead) watchProblem() string {
	if r.watched.rulesOut(r.op.Record) {
		return "a state that matches no event of a fully observed grant"
	}
	return ""
}

func ceilMillis(d time.Duration) int64 { return (d + time.Millisecond - 1).Milliseconds() }
