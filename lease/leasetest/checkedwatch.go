package leasetest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// maxSilence is how long a check waits for an expected watch update.
const maxSilence = 30 * time.Second

var errSilence = fmt.Errorf("no matching update within %v", maxSilence)

// checkedWatch is an open watch that checks the invariants of every update that it receives.
//
// A check reads from it by calling initialPosition(), listing(), updates() or events(). It reports violations to its
// [checkRun], and does nothing once that run has failed.
//
// An event belongs to an entry of the store's log, and has that entry's index. A position is the index up to which
// a watch has delivered everything. A listing is the current records, which a watch can send before any events.
type checkedWatch struct {
	t    *checkRun
	pull func() (lease.WatchUpdate, error, bool) // returns the next element of the watch
	end  context.CancelCauseFunc                 // cancels the watch

	position       lease.Position // the latest that the watch has reported
	lastEventIndex uint64
	inListing      bool // a listing is in progress
}

// watch starts a watch that lasts until the end of the run.
func (t *checkRun) watch(req lease.WatchRequest) *checkedWatch {
	w := &checkedWatch{t: t, end: func(error) {}}
	if t.err != nil {
		return w
	}
	t.steps = append(t.steps, fmt.Sprintf("watch %+v", req))
	if t.subject.Watcher == nil {
		t.failf("this check requires Subject.Watcher")
		return w
	}

	ctx, cancel := context.WithCancelCause(t.ctx)
	next, stop := iter.Pull2(t.subject.Watcher.Watch(ctx, req))
	t.cleanups = append(t.cleanups, func() {
		cancel(context.Canceled)
		stop()
	})
	w.pull = next
	w.end = cancel
	w.position = req.After
	return w
}

// startTimeout cancels the watch after maxSilence, unless the returned function is called first.
func (w *checkedWatch) startTimeout() func() bool {
	return time.AfterFunc(maxSilence, func() { w.end(errSilence) }).Stop
}

// nextUpdate returns the next update, or false if there is none.
func (w *checkedWatch) nextUpdate() (lease.WatchUpdate, bool) {
	if w.t.err != nil {
		return lease.WatchUpdate{}, false
	}
	u, err, more := w.pull()
	switch {
	case !more:
		w.t.failf("watch ended without an error")
	case err != nil:
		w.t.failf("watch failed: %w", err)
	default:
		w.checkUpdate(u)
	}
	return u, w.t.err == nil
}

// checkUpdate checks the invariants of all updates.
//
// A listing runs from an update with Reset to one with Synced. Until it is complete, updates have only records.
// After it, they have events and positions, from which a watch can resume. Positions never decrease.
func (w *checkedWatch) checkUpdate(u lease.WatchUpdate) {
	t := w.t
	w.inListing = (w.inListing || u.Reset) && !u.Synced
	if u.Reset {
		w.position = lease.Position{}
		w.lastEventIndex = 0
	}

	hasPosition := u.Position != (lease.Position{})
	otherCluster := w.position.ClusterID != "" && u.Position.ClusterID != w.position.ClusterID
	switch {
	case w.inListing && (hasPosition || len(u.Events) > 0):
		t.failf("want neither events nor a position within a listing, got %+v", u)
	case !w.inListing && !hasPosition && len(u.Events) > 0:
		t.failf("want a position, got %+v", u)
	case hasPosition && (u.Position.Index < w.position.Index || otherCluster):
		t.failf("position decreased or changed cluster: %v, then %v", w.position, u.Position)
	case !u.Synced && !w.inListing && len(u.Records) > 0:
		t.failf("want records in a listing only, got %+v", u)
	}

	for i, e := range u.Events {
		w.checkEvent(e, u.Events[:i])
	}

	// The position must cover all delivered events, or a watch that resumes from it would repeat some.
	if !w.inListing {
		if n := len(u.Events); n > 0 {
			w.lastEventIndex = u.Events[n-1].Index
		}
		if hasPosition {
			w.position = u.Position
		}
		if w.position.Index < w.lastEventIndex {
			t.failf("want a position at or after delivered entry %d, got %v", w.lastEventIndex, w.position)
		}
	}
}

// checkEvent checks an event against those that precede it in its update.
//
// Events are in log order. Within one entry, the expiries come first, ordered by when the leases expired.
func (w *checkedWatch) checkEvent(e lease.Event, before []lease.Event) {
	t := w.t
	switch {
	case e.Index <= w.position.Index:
		t.failf("want only events after position %v, got %+v", w.position, e)
	case e.Kind == lease.Expired && e.At.Millis() < e.Record.LeaseUntil.Millis():
		t.failf("expiry event precedes the lease's expiry: %+v", e)
	}

	if len(before) == 0 {
		return
	}
	last := before[len(before)-1]
	switch {
	case e.Index < last.Index:
		t.failf("want events in log order, got %+v after %+v", e, last)
	case e.Index > last.Index || e.Kind != lease.Expired: // the other rules are for expiries within an entry
	case last.Kind != lease.Expired:
		t.failf("want expiry events first in an entry, got %+v after %+v", e, last)
	case e.Record.LeaseUntil.Millis() < last.Record.LeaseUntil.Millis():
		t.failf("want expiry events ordered by expiry time, got %+v after %+v", e, last)
	}
}

// initialPosition returns the position in the first update of an idle watch.
func (w *checkedWatch) initialPosition() lease.Position {
	stopTimeout := w.startTimeout()
	defer stopTimeout()
	u, ok := w.nextUpdate()
	if ok && (len(u.Events)+len(u.Records) > 0 || u.Position == (lease.Position{})) {
		w.t.failf("want only a position in the first update, got %+v", u)
	}
	return u.Position
}

// sentinelOwner is the owner of the grant that marks the end of a check's events. Events arrive in order, so a
// check that has seen this grant has all earlier events, and need not wait for more.
const sentinelOwner = "the last"

// markEnd grants key to sentinelOwner.
func (t *checkRun) markEnd(key string) {
	t.wantSuccess(t.claimant(sentinelOwner).forKey(key).acquire())
}

// updates returns the updates up to the sentinel event, which it omits.
func (w *checkedWatch) updates() (updates []lease.WatchUpdate) {
	stopTimeout := w.startTimeout()
	defer stopTimeout()
	// A store that retries requests may legitimately apply a renewal twice, which adds an unexpected event.
	// noteRenewals() detects that, so that a failed check is repeated.
	var reported []renewal
	defer func() { w.t.noteRenewals(reported) }()
	for {
		u, ok := w.nextUpdate()
		if !ok {
			return updates
		}
		for _, e := range u.Events {
			if e.Kind == lease.Renewed {
				reported = append(reported, renewal{e.Record.Key, e.Record.Epoch, e.At.Millis()})
			}
		}

		for i, e := range u.Events {
			if e.Record.Owner == sentinelOwner && strings.HasPrefix(e.Record.Key, w.t.keys) {
				u.Events = u.Events[:i]
				return append(updates, u)
			}
		}
		updates = append(updates, u)
	}
}

// events returns the events before the sentinel.
func (w *checkedWatch) events() (events []lease.Event) {
	for _, u := range w.updates() {
		events = append(events, u.Events...)
	}
	return events
}

// listing is the state that a watch has listed.
type listing struct {
	records map[string]lease.Record
	at      lease.Position // where the listing ended
	now     lease.Instant  // the cluster clock at that position
}

// listing reads a complete listing.
func (w *checkedWatch) listing() listing {
	stopTimeout := w.startTimeout()
	defer stopTimeout()
	l := listing{records: map[string]lease.Record{}}
	for first := true; ; first = false {
		u, ok := w.nextUpdate()
		switch {
		case !ok:
			return l
		case u.Reset != first:
			w.t.failf("want a reset at the beginning of the listing and nowhere else, got %+v", u)
		}
		for _, r := range u.Records {
			l.records[r.Key] = r
		}
		if u.Synced {
			l.at = u.Position
			l.now = u.Now
			return l
		}
	}
}

// wantError drains the watch and returns its error.
func (w *checkedWatch) wantError() error {
	stopTimeout := w.startTimeout()
	defer stopTimeout()
	for w.t.err == nil {
		u, err, more := w.pull()
		switch {
		case !more:
			w.t.failf("watch ended without an error")
		case err != nil && errors.Is(err, errSilence):
			w.t.failf("want the watch to fail, got %w", err)
		case err != nil:
			return err
		default:
			w.t.steps = append(w.t.steps, fmt.Sprintf("received %+v", u))
		}
	}
	return errStopped
}

// describeEvents formats each event as "KIND KEY OWNER EPOCH @TIME", in milliseconds since the first.
func (t *checkRun) describeEvents(events []lease.Event) (words []string) {
	for _, e := range events {
		r := e.Record
		elapsed := e.At.Millis() - events[0].At.Millis()
		words = append(words, fmt.Sprintf("%s %s %s %d @%d", e.Kind, t.shortKey(r.Key), r.Owner, r.Epoch, elapsed))
	}
	return words
}

// sameRecord expects got to be want. It compares times in milliseconds, to which a remote store rounds them.
func (t *checkRun) sameRecord(what string, got, want lease.Record) {
	sameGrant := got.Key == want.Key && got.Owner == want.Owner && got.Epoch == want.Epoch
	sameState := got.LeaseUntil.Millis() == want.LeaseUntil.Millis() && got.ForgottenAtEpoch == want.ForgottenAtEpoch
	if !sameGrant || !sameState || !maps.Equal(got.Attributes, want.Attributes) {
		t.failf("want %s %+v, got %+v", what, want, got)
	}
}
