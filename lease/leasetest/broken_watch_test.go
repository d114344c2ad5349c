package leasetest_test

import (
	"maps"

	"github.com/leasenode/leasenode/lease"
)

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
	watchers := map[string]brokenWatcher{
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
	}
	maps.Copy(watchers, flawedWatchers())
	return watchers
}
