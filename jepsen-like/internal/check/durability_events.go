package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// compareFinalEvents checks that the cluster has not lost a change that it has reported to a watcher. records has the
// final record of each key, as read at the end of the run.
//
// It uses the watchers that were caught up: they reached the last entry of the cluster's stored history, and so have
// seen every change until then. Each final record must be a state that some watcher saw. The only excuse is a
// [lateChange]: a request that was still in flight, and took effect after the watcher stopped.
func compareFinalEvents(s *subject, records map[string]lease.Record, result *checkResult) {
	c := finalRecordChecker{
		checkResult: result,
		subject:     s,
		records:     records,
		watched:     map[string][]lease.Record{},
		progress:    gatherClockProgress(s.run),
	}
	segments := s.segments() // the uninterrupted parts of all watches
	for _, seg := range segments {
		for _, w := range slices.Concat(seg.listed, seg.events) {
			c.watched[w.Key] = append(c.watched[w.Key], recordOf(w))
		}
	}
	for _, seg := range segments {
		caughtUp := seg.hasAllChangesUntil(c.progress.lastStoredIndex)
		if caughtUp {
			c.checkRetiredKeys(seg)
			c.checkRemainingKeys(seg)
		}
	}
}

// finalRecordChecker compares the final records with the segment of a watcher that was caught up.
type finalRecordChecker struct {
	*checkResult
	subject  *subject
	records  map[string]lease.Record   // the final record of each key
	watched  map[string][]lease.Record // every state of each key that any watcher has seen
	progress clockProgress
}

// horizon returns the last index of seg that the final records must reflect. A program beside the harness can still
// change a key after they were read, and a watcher may see that before it stops.
func (c finalRecordChecker) horizon(seg *segment) uint64 {
	finalRead := c.subject.run.Info.FinalRead
	for _, w := range seg.events {
		if finalRead > 0 && w.When > finalRead && w.Index > c.progress.lastStoredIndex {
			return w.Index - 1
		}
	}
	return seg.untilIndex
}

// checkRetiredKeys checks that no deleted record has come back. If the watcher saw a key deleted ("retired") at epoch
// 5, the key must end without a record, which shows as epoch 0, or with an epoch above 5.
func (c finalRecordChecker) checkRetiredKeys(seg *segment) {
	for key, epoch := range seg.retiredKeysAt(c.horizon(seg)) {
		if r := c.records[key]; r.Epoch > 0 && r.Epoch <= epoch {
			c.report(key, "the final record is epoch %d of %q, but %s saw the key retired at epoch %d",
				r.Epoch, r.Owner, seg.watcher, epoch)
		}
	}
}

// checkRemainingKeys checks that every other key ends in a state that was watched, or that a late change explains.
func (c finalRecordChecker) checkRemainingKeys(seg *segment) {
	last := seg.stateAt(c.horizon(seg)) // by key: the last state that this watcher saw
	for _, key := range slices.Sorted(maps.Keys(last)) {
		r := c.records[key]
		r.LeaseUntil = protocol.InstantFromMillis(r.LeaseUntil.Millis()) // events have whole milliseconds
		if slices.ContainsFunc(c.watched[key], func(seen lease.Record) bool { return matchesEvent(r, seen) }) {
			continue
		}
		late := lateChange{
			subject: c.subject,
			watched: seg,
			runEnd:  c.progress.runEnd,
			from:    recordOf(last[key]),
			to:      r,
		}
		if late.isPossible() {
			continue
		}
		c.report(key, "the final record is epoch %d of %q until %d ms, floor %d, "+
			"but %s was caught up and has no matching event",
			r.Epoch, r.Owner, r.LeaseUntil.Millis(), r.ForgottenAtEpoch, seg.watcher)
	}
}

// report adds a violation, dated at the end of the run.
func (c finalRecordChecker) report(key, format string, args ...any) {
	end := c.subject.run.Info.Length
	c.violation(Violation{Key: key, From: end, Until: end, Text: fmt.Sprintf(format, args...)})
}
