package conformance

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// maxSilence is how long a check waits for an expected watch update.
const maxSilence = 30 * time.Second

var errSilence = fmt.Errorf("no matching update within %v", maxSilence)

// checkedWatch is an open watch that checks the invariants of every update that it receives.
//
// A "check" is one test of this package's conformance suite, and a [checkRun] is one execution of it. A check reads
// from the watch with one of these methods:
//
//	initialPosition()    the log index at which an idle watch has started
//	listing()            the current records, which a watch can send before any events
//	updates(), events()  everything up to the grant that the check has made with [checkRun.markEnd]
//
// The watch reports violations to its run, and does nothing once that run has failed.
type checkedWatch struct {
	t    *checkRun
	pull func() (lease.WatchUpdate, error, bool) // returns the next element of the watch
	end  context.CancelCauseFunc                 // cancels the watch

	order updateChecker // checks each update against the earlier ones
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
	w.order = updateChecker{t: t, position: req.After}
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
		w.order.check(u)
	}
	return u, w.t.err == nil
}

// awaitStart waits until an idle watch has started, so that it reports all later changes.
func (w *checkedWatch) awaitStart() { w.initialPosition() }

// initialPosition returns the position in the first update of an idle watch.
func (w *checkedWatch) initialPosition() lease.Position {
	stopTimeout := w.startTimeout()
	defer stopTimeout()
	u, ok := w.nextUpdate()
	if ok && (len(u.Events)+len(u.Records) > 0 || !hasPosition(u)) {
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
	var renewals []renewal
	for {
		u, ok := w.nextUpdate()
		if !ok {
			break
		}
		renewals = append(renewals, renewalsOf(u.Events)...)
		if i := slices.IndexFunc(u.Events, w.t.isSentinel); i >= 0 {
			u.Events = u.Events[:i]
			updates = append(updates, u)
			break
		}
		updates = append(updates, u)
	}
	// If the client has resent a renewal, the store rightly reports it twice. Let the run know, so that it does not
	// blame the store for the unexpected event.
	w.t.noteRenewals(renewals)
	return updates
}

func (t *checkRun) isSentinel(e lease.Event) bool {
	return e.Record.Owner == sentinelOwner && strings.HasPrefix(e.Record.Key, t.keys)
}

func renewalsOf(events []lease.Event) (renewals []renewal) {
	for _, e := range events {
		if e.Kind == lease.Renewed {
			renewals = append(renewals, renewal{e.Record.Key, e.Record.Epoch, e.At.Millis()})
		}
	}
	return renewals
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
