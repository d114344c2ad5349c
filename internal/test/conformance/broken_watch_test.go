package conformance_test

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file tests the watch checks themselves. Each case wraps a correct watcher to give it one bug.
// TestBrokenWatchersFail then expects the checks in mustFail to notice, and the unrelated ones in mustPass to pass.
//
// A watch yields updates. With Sync, it begins with a "listing" of the current records, from an update with Reset to
// one with Synced. Later updates have events, each with the Index of the log entry that caused it. An update's position
// is the point in the log after which a watch can resume, unless those events were discarded ("compacted").

// brokenWatcher is a watcher with a bug, and the expected results of checks against it.
type brokenWatcher struct {
	wrap               func(lease.Watcher) lease.Watcher
	mustFail, mustPass []string
}

// Names of the watch checks.
const (
	reportsChanges = "a watch reports each change with its record, index and time"
	everyRenewal   = "a watch reports renewals that do not extend the lease"
	onlyChanges    = "a watch omits rejected operations and no-ops"
	renewalsOptIn  = "a watch reports renewals only on request"
	filtersKeys    = "a watch filters by key or byte prefix"
	expiresOnce    = "an unreleased lease produces one event when it expires"
	expiriesFirst  = "expiry events come first in an entry, ordered by time and key"
	wholeEntries   = "the events of one log entry arrive in one update"
	matchesHistory = "events match the history, in order"
	fromNow        = "a new watch starts with its position and no past events"
	resumes        = "a watch resumes from any position without gaps or duplicates"
	idleProgress   = "an idle watch reports its position"
	foreign        = "a future position or one from another cluster is rejected"
	compacted      = "a compacted position is rejected with the oldest available one"
	requestLimits  = "watch requests are validated"
	withContext    = "a watch ends with its context, and wraps the cause"
	listsState     = "a watch can begin with a listing of the state at a position"
	listThenWatch  = "applying events to a listing yields the current state"
	heldOnly       = "a held-only watch listing omits free keys"
	oneKey         = "a single-key watch lists only that key, if it exists"
	skipsListing   = "a resumed watch skips the listing if its events are retained"
)

func brokenWatchers() map[string]brokenWatcher {
	return map[string]brokenWatcher{
		"skips releases": {
			wrap:     alterUpdates(dropKind(lease.Released)),
			mustFail: []string{reportsChanges, matchesHistory, fromNow, listThenWatch},
			mustPass: []string{resumes, expiriesFirst, listsState},
		},
		"repeats the events of the latest entry": {
			wrap:     repeatsEvents,
			mustFail: []string{reportsChanges, matchesHistory, resumes},
			mustPass: []string{foreign, oneKey},
		},
		"always reports renewals": {
			wrap:     alterRequest(func(req *lease.WatchRequest) { req.Renewals = true }),
			mustFail: []string{renewalsOptIn},
			mustPass: []string{reportsChanges, matchesHistory, resumes, listThenWatch},
		},
		"never reports renewals": {
			wrap:     alterRequest(func(req *lease.WatchRequest) { req.Renewals = false }),
			mustFail: []string{renewalsOptIn, reportsChanges, matchesHistory, listThenWatch},
			mustPass: []string{expiresOnce, expiriesFirst, listsState},
		},
		"expires last": {
			wrap:     alterUpdates(expiresLast),
			mustFail: []string{expiriesFirst, matchesHistory},
			mustPass: []string{onlyChanges, fromNow, listsState},
		},
		"expires in the order of keys": {
			wrap:     alterUpdates(expiresInOrderOfKeys),
			mustFail: []string{expiriesFirst, matchesHistory},
			mustPass: []string{expiresOnce, wholeEntries, resumes},
		},
		"treats a prefix as a path": {
			wrap:     alterUpdates(treatsPrefixAsPath),
			mustFail: []string{filtersKeys},
			mustPass: []string{reportsChanges, matchesHistory, resumes},
		},
		"treats a key as a prefix": {
			wrap:     alterRequest(treatsKeyAsPrefix),
			mustFail: []string{filtersKeys, oneKey},
			mustPass: []string{reportsChanges, matchesHistory, resumes, requestLimits},
		},
		"resumes an entry early": {
			wrap:     alterRequest(resumesEarly),
			mustFail: []string{resumes},
			mustPass: []string{reportsChanges, matchesHistory, fromNow, listThenWatch},
		},
		"resumes an entry late": {
			wrap:     alterUpdates(resumesLate),
			mustFail: []string{resumes, skipsListing},
			mustPass: []string{reportsChanges, matchesHistory, fromNow, foreign},
		},
		"has positions an entry early": {
			wrap:     alterUpdates(positionsEarly),
			mustFail: []string{resumes, reportsChanges},
			mustPass: []string{foreign, requestLimits},
		},
		"has positions an entry late": {
			wrap:     alterUpdates(positionsLate),
			mustFail: []string{resumes},
			mustPass: []string{foreign, requestLimits},
		},
		"splits entries": {
			wrap:     splitsEntries,
			mustFail: []string{wholeEntries, resumes},
			mustPass: []string{fromNow, listsState, foreign},
		},
		"skips gaps": {
			wrap:     skipsGaps,
			mustFail: []string{compacted},
			mustPass: []string{resumes, listsState, foreign},
		},
		"lists free keys": {
			wrap:     alterRequest(func(req *lease.WatchRequest) { req.Selection = lease.AllRecords }),
			mustFail: []string{heldOnly},
			mustPass: []string{listsState, listThenWatch, oneKey},
		},
		"lists instead of resuming": {
			wrap:     alterRequest(listsInsteadOfResuming),
			mustFail: []string{skipsListing, foreign},
			mustPass: []string{listsState, heldOnly, resumes},
		},
		"drops attributes": {
			wrap:     alterEvents(func(e *lease.Event) { e.Record.Attributes = nil }),
			mustFail: []string{reportsChanges},
			mustPass: []string{resumes},
		},
		"uses expiry as event time": {
			wrap:     alterEvents(func(e *lease.Event) { e.At = e.Record.LeaseUntil }),
			mustFail: []string{reportsChanges, matchesHistory},
			mustPass: []string{resumes},
		},
		"omits the floor": {
			wrap:     alterEvents(func(e *lease.Event) { e.Record.ForgottenAtEpoch = 0 }),
			mustFail: []string{reportsChanges, listThenWatch},
			mustPass: []string{resumes},
		},
		"renumbers entries": {
			wrap:     alterEvents(func(e *lease.Event) { e.Index += 1000 }),
			mustFail: []string{reportsChanges, matchesHistory},
		},
		"expires released leases": {
			wrap:     addEvents(expired(lease.Released)),
			mustFail: []string{expiresOnce, reportsChanges},
		},
		"expires immediately": {
			wrap:     addEvents(expired(lease.Acquired)),
			mustFail: []string{expiresOnce, reportsChanges},
		},
		"never expires": {
			wrap:     alterUpdates(dropKind(lease.Expired)),
			mustFail: []string{expiresOnce, expiriesFirst},
			mustPass: []string{matchesHistory},
		},
		"reports no-ops": {
			wrap:     addEvents(func(e lease.Event) (lease.Event, bool) { return e, e.Kind == lease.Forgotten }),
			mustFail: []string{onlyChanges},
		},
		"reports only extensions": {
			wrap:     reportsOnlyExtensions,
			mustFail: []string{everyRenewal},
			mustPass: []string{reportsChanges, onlyChanges},
		},
		"replays past events": {
			wrap:     reportsAllEarlierEvents,
			mustFail: []string{fromNow, expiriesFirst},
			mustPass: []string{onlyChanges},
		},
		"omits its position": {
			wrap:     alterUpdates(func(req lease.WatchRequest, u *lease.WatchUpdate) { u.Position.Index = 0 }),
			mustFail: []string{fromNow, reportsChanges},
		},
		"stalls when idle": {
			wrap:     stallsWhenIdle,
			mustFail: []string{idleProgress},
			mustPass: []string{reportsChanges, resumes, listsState},
		},
		"reverses an entry's events": {
			wrap:     alterUpdates(reversed),
			mustFail: []string{expiriesFirst, matchesHistory},
		},
		"reports the wrong cluster": {
			wrap:     alterUpdates(otherCluster),
			mustFail: []string{resumes, compacted},
			mustPass: []string{reportsChanges},
		},
		"accepts any cluster": {wrap: acceptsAnyCluster, mustFail: []string{foreign}},
		"accepts future positions": {
			wrap:     acceptsFuturePositions,
			mustFail: []string{foreign},
			mustPass: []string{resumes},
		},
		"reports compacted as invalid": {
			wrap:     alterError(reportsCompactedAsInvalid),
			mustFail: []string{compacted},
			mustPass: []string{foreign},
		},
		"misstates the oldest": {
			wrap:     alterError(misstatesTheOldest),
			mustFail: []string{compacted},
			mustPass: []string{foreign},
		},
		"understates the oldest": {
			wrap:     alterError(understatesTheOldest),
			mustFail: []string{compacted},
			mustPass: []string{foreign},
		},
		"truncates long keys": {
			wrap:     alterRequest(truncatesKeys),
			mustFail: []string{requestLimits},
			mustPass: []string{filtersKeys},
		},
		"prefers the key": {
			wrap:     alterRequest(prefersTheKey),
			mustFail: []string{requestLimits},
			mustPass: []string{filtersKeys},
		},
		"names no field": {wrap: alterError(namesNoField), mustFail: []string{requestLimits, foreign}},
		"ends without an error": {
			wrap:     alterError(func(error) error { return nil }),
			mustFail: []string{withContext, requestLimits},
		},
		"hides the cause": {
			wrap:     alterError(hidesTheCause),
			mustFail: []string{withContext},
			mustPass: []string{requestLimits},
		},
		"outlives its context": {
			wrap:     outlivesContexts,
			mustFail: []string{withContext},
			mustPass: []string{foreign},
		},
		"hides the context's error": {
			wrap:     hides(context.Canceled),
			mustFail: []string{withContext},
			mustPass: []string{requestLimits},
		},
		"blames the store": {
			wrap:     alterError(addsErrUnavailable),
			mustFail: []string{withContext},
			mustPass: []string{requestLimits},
		},
		"hides ErrUnavailable": {
			wrap:     hides(lease.ErrUnavailable),
			mustFail: []string{withContext},
			mustPass: []string{requestLimits},
		},
		"lists without Reset": {
			wrap:     alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) { u.Reset = false }),
			mustFail: []string{listsState, compacted},
			mustPass: []string{resumes},
		},
		"loses the last listed": {
			wrap:     alterUpdates(losesTheLastListed),
			mustFail: []string{listsState, listThenWatch},
			mustPass: []string{resumes},
		},
		"lists stale records": {
			wrap:     alterUpdates(listsStaleRecords),
			mustFail: []string{listsState},
			mustPass: []string{resumes},
		},
		"lists with an old clock": {
			wrap: alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
				u.Now = u.Now.Add(-time.Second)
			}),
			mustFail: []string{listsState},
			mustPass: []string{resumes},
		},
		"lists neighboring keys": {
			wrap:     listsNeighbors,
			mustFail: []string{oneKey},
			mustPass: []string{listsState},
		},
		"lists once more": {
			wrap:     alterUpdates(listsOnceMore),
			mustFail: []string{listThenWatch, listsState},
		},
		"has positions in a listing": {wrap: hasPositionsInAListing, mustFail: []string{listThenWatch, listsState}},
		"stops after the listing": {
			wrap:     alterUpdates(isSilentAfterAListing),
			mustFail: []string{listThenWatch},
			mustPass: []string{resumes},
		},
	}
}

type updates = iter.Seq2[lease.WatchUpdate, error]

// alteredWatch rewrites a watcher's requests, updates and errors. Each hook is optional.
type alteredWatch struct {
	lease.Watcher
	onRequest func(*lease.WatchRequest)
	onUpdate  func(lease.WatchRequest, *lease.WatchUpdate)
	onError   func(error) error // returning nil ends the watch silently
}

func (w alteredWatch) Watch(ctx context.Context, req lease.WatchRequest) updates {
	if w.onRequest != nil {
		w.onRequest(&req)
	}
	return func(yield func(lease.WatchUpdate, error) bool) {
		for u, err := range w.Watcher.Watch(ctx, req) {
			if err != nil && w.onError != nil {
				err = w.onError(err)
				if err == nil {
					return
				}
			}
			if w.onUpdate != nil && err == nil {
				u.Events = slices.Clone(u.Events)
				w.onUpdate(req, &u)
			}
			if !yield(u, err) {
				return
			}
		}
	}
}

func alterRequest(onRequest func(*lease.WatchRequest)) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onRequest: onRequest} }
}

func alterUpdates(onUpdate func(lease.WatchRequest, *lease.WatchUpdate)) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onUpdate: onUpdate} }
}

func alterError(onError func(error) error) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onError: onError} }
}

// watchFunc adapts a function to [lease.Watcher].
type watchFunc func(context.Context, lease.WatchRequest) updates

func (f watchFunc) Watch(ctx context.Context, req lease.WatchRequest) updates { return f(ctx, req) }

// repeatsEvents prepends the previous update's events to each update.
func repeatsEvents(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		var last []lease.Event
		return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
			events := u.Events
			u.Events = append(slices.Clone(last), events...)
			last = events
		})(w).Watch(ctx, req)
	})
}

// expiresLast moves expiries after the other events of their entry.
func expiresLast(_ lease.WatchRequest, u *lease.WatchUpdate) {
	slices.SortStableFunc(u.Events, func(a, b lease.Event) int {
		// The integer division gives 0 for an acquire, renewal, release or forget, and 1 for an expiry.
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Kind/lease.Expired, b.Kind/lease.Expired))
	})
}

func expiresInOrderOfKeys(_ lease.WatchRequest, u *lease.WatchUpdate) {
	slices.SortStableFunc(u.Events, func(a, b lease.Event) int {
		if a.Kind != lease.Expired || b.Kind != lease.Expired {
			return cmp.Compare(a.Index, b.Index)
		}
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Record.Key, b.Record.Key))
	})
}

// treatsPrefixAsPath makes the prefix "a" match only "a" and keys under "a/".
func treatsPrefixAsPath(req lease.WatchRequest, u *lease.WatchUpdate) {
	u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool {
		rest := strings.TrimPrefix(e.Record.Key, strings.TrimSuffix(req.Prefix, "/"))
		return req.Prefix != "" && rest != "" && !strings.HasPrefix(rest, "/")
	})
}

func treatsKeyAsPrefix(req *lease.WatchRequest) {
	if protocol.ValidateWatch(*req) == nil && req.Key != "" {
		req.Key, req.Prefix = "", req.Key
	}
}

func resumesEarly(req *lease.WatchRequest) {
	if req.After.Index > 1 {
		req.After.Index--
	}
}

// resumesLate drops the events of the first entry that a resumed watch should report.
func resumesLate(req lease.WatchRequest, u *lease.WatchUpdate) {
	u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool {
		return req.After != (lease.Position{}) && e.Index == req.After.Index+1
	})
}

func positionsEarly(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if u.Position.Index > 1 {
		u.Position.Index--
	}
}

func positionsLate(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if u.Position != (lease.Position{}) {
		u.Position.Index++
	}
}

// splitsEntries sends each event in a separate update with its entry's position, so a client that
// resumes there misses the rest.
func splitsEntries(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		return func(yield func(lease.WatchUpdate, error) bool) {
			for u, err := range w.Watch(ctx, req) {
				if err != nil || len(u.Events) == 0 {
					if !yield(u, err) {
						return
					}
					continue
				}
				for _, e := range u.Events {
					if !yield(lease.WatchUpdate{
						Events:   []lease.Event{e},
						Position: lease.Position{ClusterID: u.Position.ClusterID, Index: e.Index},
						Now:      e.At,
					}, nil) {
						return
					}
				}
			}
		}
	})
}

// skipsGaps resumes from the oldest position if the requested one is compacted.
func skipsGaps(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		return func(yield func(lease.WatchUpdate, error) bool) {
			for u, err := range w.Watch(ctx, req) {
				if compactedErr, ok := errors.AsType[*lease.CompactedError](err); ok {
					req.After = compactedErr.Oldest
					skipsGaps(w).Watch(ctx, req)(yield)
					return
				}
				if !yield(u, err) || err != nil {
					return
				}
			}
		}
	})
}

func listsInsteadOfResuming(req *lease.WatchRequest) {
	if req.Sync {
		req.After = lease.Position{}
	}
}

// alterEvents applies change to each event.
func alterEvents(change func(*lease.Event)) func(lease.Watcher) lease.Watcher {
	return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		for i := range u.Events {
			change(&u.Events[i])
		}
	})
}

// addEvents inserts the event that more returns, if any, after each event.
func addEvents(more func(lease.Event) (lease.Event, bool)) func(lease.Watcher) lease.Watcher {
	return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		var events []lease.Event
		for _, e := range u.Events {
			events = append(events, e)
			if extra, ok := more(e); ok {
				events = append(events, extra)
			}
		}
		u.Events = events
	})
}

// expired returns an argument for addEvents, which invents an expiry after each event of the given kind.
func expired(after lease.EventKind) func(lease.Event) (lease.Event, bool) {
	return func(e lease.Event) (lease.Event, bool) {
		extra := e
		extra.Kind = lease.Expired
		extra.At = max(e.At, e.Record.LeaseUntil)
		return extra, e.Kind == after
	}
}

func dropKind(kind lease.EventKind) func(lease.WatchRequest, *lease.WatchUpdate) {
	return func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool { return e.Kind == kind })
	}
}

// reportsOnlyExtensions omits renewals that do not extend the lease.
func reportsOnlyExtensions(w lease.Watcher) lease.Watcher {
	ends := map[string]lease.Instant{}
	return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool {
			moved := ends[e.Record.Key] != e.Record.LeaseUntil
			ends[e.Record.Key] = e.Record.LeaseUntil
			return e.Kind == lease.Renewed && !moved
		})
	})(w)
}

func reversed(_ lease.WatchRequest, u *lease.WatchUpdate) { slices.Reverse(u.Events) }

func otherCluster(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if u.Position.ClusterID != "" {
		u.Position.ClusterID = "x" + u.Position.ClusterID
	}
}

// reportsAllEarlierEvents makes a watch that should start now resume from index 0.
func reportsAllEarlierEvents(w lease.Watcher) lease.Watcher {
	return alterRequest(func(req *lease.WatchRequest) {
		if req.After == (lease.Position{}) && !req.Sync && protocol.ValidateWatch(*req) == nil {
			req.After = lease.Position{ClusterID: currentPosition(w).ClusterID}
		}
	})(w)
}

// currentPosition returns the position at which a new watch starts.
func currentPosition(w lease.Watcher) lease.Position {
	for u := range w.Watch(context.Background(), lease.WatchRequest{}) {
		return u.Position
	}
	panic("watch ended without an update")
}

// stallsWhenIdle repeats its previous position in updates that have no events.
func stallsWhenIdle(w lease.Watcher) lease.Watcher {
	var at lease.Position
	return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		isFirstPosition := u.Position.ClusterID != at.ClusterID // at is still empty
		if len(u.Events) > 0 || u.Synced || isFirstPosition {
			at = u.Position
		} else if u.Position != (lease.Position{}) {
			u.Position = at
		}
	})(w)
}

func acceptsAnyCluster(w lease.Watcher) lease.Watcher {
	return alterRequest(func(req *lease.WatchRequest) {
		if req.After != (lease.Position{}) {
			req.After.ClusterID = currentPosition(w).ClusterID
		}
	})(w)
}

func acceptsFuturePositions(w lease.Watcher) lease.Watcher {
	return alterRequest(func(req *lease.WatchRequest) {
		req.After.Index = min(req.After.Index, currentPosition(w).Index)
	})(w)
}

func reportsCompactedAsInvalid(err error) error {
	if lease.CodeOf(err) == lease.CodeCompacted {
		return &lease.InvalidError{Field: "after", Problem: "is too old", Limit: "a new one"}
	}
	return err
}

func misstatesTheOldest(err error) error {
	if compactedErr, ok := errors.AsType[*lease.CompactedError](err); ok {
		return &lease.CompactedError{After: compactedErr.After, Oldest: compactedErr.After}
	}
	return err
}

func understatesTheOldest(err error) error {
	if compactedErr, ok := errors.AsType[*lease.CompactedError](err); ok {
		oldest := compactedErr.Oldest
		oldest.Index--
		return &lease.CompactedError{After: compactedErr.After, Oldest: oldest}
	}
	return err
}

func truncatesKeys(req *lease.WatchRequest) {
	req.Key = req.Key[:min(len(req.Key), lease.MaxKeyBytes)]
	req.Prefix = req.Prefix[:min(len(req.Prefix), lease.MaxKeyBytes)]
}

func prefersTheKey(req *lease.WatchRequest) {
	if req.Key != "" {
		req.Prefix = ""
	}
}

func namesNoField(err error) error {
	if lease.CodeOf(err) == lease.CodeInvalid {
		return &lease.InvalidError{Field: "request", Problem: "is bad", Limit: "good"}
	}
	return err
}

func hidesTheCause(err error) error {
	switch {
	case errors.Is(err, lease.ErrUnavailable):
		return lease.ErrUnavailable
	case errors.Is(err, context.Canceled):
		return context.Canceled
	default:
		return err
	}
}

// maskedError matches everything that its error does, except hidden.
type maskedError struct {
	error
	hidden error
}

func (e maskedError) Is(target error) bool { return target != e.hidden && errors.Is(e.error, target) }

// hides keeps the error of a canceled watch from matching hidden.
func hides(hidden error) func(lease.Watcher) lease.Watcher {
	return alterError(func(err error) error {
		if errors.Is(err, context.Canceled) {
			return maskedError{err, hidden}
		}
		return err
	})
}

func addsErrUnavailable(err error) error {
	if errors.Is(err, context.Canceled) {
		return errors.Join(lease.ErrUnavailable, err)
	}
	return err
}

// outlivesContexts simulates a watch that ignores cancellation until the check times out.
func outlivesContexts(w lease.Watcher) lease.Watcher {
	return alterError(func(err error) error {
		if errors.Is(err, context.Canceled) {
			return errors.Join(err, context.DeadlineExceeded)
		}
		return err
	})(w)
}

func losesTheLastListed(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if n := len(u.Records); n > 0 {
		u.Records = u.Records[:n-1]
	}
}

func listsStaleRecords(_ lease.WatchRequest, u *lease.WatchUpdate) {
	u.Records = slices.Clone(u.Records)
	for i := range u.Records {
		u.Records[i].LeaseUntil = u.Records[i].LeaseUntil.Add(-time.Millisecond)
	}
}

func listsNeighbors(w lease.Watcher) lease.Watcher {
	return alterRequest(func(req *lease.WatchRequest) {
		if req.Sync && req.Key != "" && req.After == (lease.Position{}) && protocol.ValidateWatch(*req) == nil {
			req.Key, req.Prefix = "", strings.TrimSuffix(req.Key, "/")
		}
	})(w)
}

// listsOnceMore adds a record to updates with events, although records belong only in a listing.
func listsOnceMore(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if len(u.Events) > 0 {
		u.Records = []lease.Record{u.Events[0].Record}
	}
}

func isSilentAfterAListing(req lease.WatchRequest, u *lease.WatchUpdate) {
	if req.Sync && !u.Synced {
		u.Events = nil
	}
}

// hasPositionsInAListing gives an incomplete listing a position. A client that resumed there would miss the rest.
func hasPositionsInAListing(w lease.Watcher) lease.Watcher {
	return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
		if u.Reset && !u.Synced {
			u.Position = currentPosition(w)
		}
	})(w)
}
