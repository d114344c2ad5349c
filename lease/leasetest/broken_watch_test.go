package leasetest_test

import (
	"maps"

	"github.com/leasenode/leasenode/lease"
)

// brokenWatcher is to be caught by the checks in red, and by none of those in green.
type brokenWatcher struct {
	wrap       func(lease.Watcher) lease.Watcher
	red, green []string
}

// The names of the checks of watching.
const (
	whatHappens    = "a watch reports each change with its record, index and time"
	everyRenewal   = "a watch reports renewals that do not extend the lease"
	onlyChanges    = "a watch omits rejected operations and no-ops"
	renewalsAsked  = "a watch reports renewals only on request"
	byBytes        = "a watch filters by key or byte prefix"
	once           = "an unreleased lease produces one event when it expires"
	endsFirst      = "expiry events come first in an entry, ordered by time and key"
	wholeEntries   = "the events of one log entry arrive in one update"
	theHistory     = "events match the history, in order"
	fromNow        = "a new watch starts with its position and no past events"
	afterEach      = "a watch resumes from any position without gaps or duplicates"
	inSilence      = "an idle watch reports its position"
	foreign        = "a future position or one from another cluster is rejected"
	isGone         = "a compacted position is rejected with the oldest available one"
	requestLimits  = "watch requests are validated"
	withContext    = "a watch ends with its context, and wraps the cause"
	theState       = "a watch can begin with a listing of the state at a position"
	aListingGoesOn = "applying events to a listing yields the current state"
	whatIsHeld     = "a held-only watch listing omits free keys"
	oneKey         = "a single-key watch lists only that key, if it exists"
	nothingListed  = "a resumed watch skips the listing if its events are retained"
)

func brokenWatchers() map[string]brokenWatcher {
	watchers := map[string]brokenWatcher{
		"skips releases": {
			wrap:  tells(dropKind(lease.Released)),
			red:   []string{whatHappens, theHistory, fromNow, aListingGoesOn},
			green: []string{afterEach, endsFirst, theState},
		},
		"repeats the events of the latest entry": {
			wrap:  repeatsEvents,
			red:   []string{whatHappens, theHistory, afterEach},
			green: []string{foreign, oneKey},
		},
		"tells renewals to everyone": {
			wrap:  asks(func(req *lease.WatchRequest) { req.Renewals = true }),
			red:   []string{renewalsAsked},
			green: []string{whatHappens, theHistory, afterEach, aListingGoesOn},
		},
		"tells renewals to nobody": {
			wrap:  asks(func(req *lease.WatchRequest) { req.Renewals = false }),
			red:   []string{renewalsAsked, whatHappens, theHistory, aListingGoesOn},
			green: []string{once, endsFirst, theState},
		},
		"expires last": {
			wrap:  tells(expiresLast),
			red:   []string{endsFirst, theHistory},
			green: []string{onlyChanges, fromNow, theState},
		},
		"expires in the order of keys": {
			wrap:  tells(expiresInOrderOfKeys),
			red:   []string{endsFirst, theHistory},
			green: []string{once, wholeEntries, afterEach},
		},
		"takes a prefix for a path": {
			wrap:  tells(takesPrefixForPath),
			red:   []string{byBytes},
			green: []string{whatHappens, theHistory, afterEach},
		},
		"takes a key for a prefix": {
			wrap:  asks(takesKeyForPrefix),
			red:   []string{byBytes, oneKey},
			green: []string{whatHappens, theHistory, afterEach, requestLimits},
		},
		"resumes an entry early": {
			wrap:  asks(resumesEarly),
			red:   []string{afterEach},
			green: []string{whatHappens, theHistory, fromNow, aListingGoesOn},
		},
		"resumes an entry late": {
			wrap:  tells(resumesLate),
			red:   []string{afterEach, nothingListed},
			green: []string{whatHappens, theHistory, fromNow, foreign},
		},
		"has positions an entry early": {
			wrap:  tells(positionsEarly),
			red:   []string{afterEach, whatHappens},
			green: []string{foreign, requestLimits},
		},
		"has positions an entry late": {
			wrap:  tells(positionsLate),
			red:   []string{afterEach},
			green: []string{foreign, requestLimits},
		},
		"splits entries": {
			wrap:  splitsEntries,
			red:   []string{wholeEntries, afterEach},
			green: []string{fromNow, theState, foreign},
		},
		"jumps gaps": {
			wrap:  jumpsGaps,
			red:   []string{isGone},
			green: []string{afterEach, theState, foreign},
		},
		"lists finished keys": {
			wrap:  asks(func(req *lease.WatchRequest) { req.Selection = lease.AllRecords }),
			red:   []string{whatIsHeld},
			green: []string{theState, aListingGoesOn, oneKey},
		},
		"lists instead of going on": {
			wrap:  asks(listsInsteadOfGoingOn),
			red:   []string{nothingListed, foreign},
			green: []string{theState, whatIsHeld, afterEach},
		},
	}
	maps.Copy(watchers, flawedWatchers())
	return watchers
}
