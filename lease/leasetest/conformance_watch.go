package leasetest

import (
	"context"
	"slices"
)

// WatchChecks returns the checks of [lease.Watcher]. They require [Subject.Watcher] and, like
// [Checks], must not run concurrently.
func WatchChecks() []Check {
	return slices.Concat(eventChecks(), orderChecks(), resumeChecks(), listingChecks())
}

// RunWatch is like [Run], but runs [WatchChecks].
func RunWatch(ctx context.Context, s Subject) []Failure { return run(ctx, s, WatchChecks()) }
