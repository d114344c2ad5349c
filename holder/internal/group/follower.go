package group

import (
	"context"
	"maps"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

// Follower watches the keys under Prefix, and reports their leases to two callbacks. A watch begins with a
// listing of the held leases, which goes to Reset, and continues with their changes, which go to Event.
type Follower struct {
	Prefix string
	Keep   func(key string) bool // selects the keys to report
	// Reset replaces all that was reported so far. It receives nil if the store rejects the watch, for example
	// for a missing permission. An outage does not cause that.
	Reset func(held map[string]lease.Record)
	Event func(lease.Event)
	Log   logqueue.Logger
}

// Run watches until ctx ends, and retries all failures.
func (f Follower) Run(ctx context.Context, store lease.Watcher) {
	for failures := 0; ctx.Err() == nil; failures++ {
		listed := map[string]lease.Record{}
		req := lease.WatchRequest{Prefix: f.Prefix, Sync: true, Selection: lease.HeldOnly}
		var lastErr error
		for u, err := range store.Watch(ctx, req) {
			lastErr = err
			if err == nil {
				failures = 0
				f.apply(u, listed)
			} else if ctx.Err() == nil && !retry.Unserved(err) { // a rejection, not an outage
				f.Log.Warn("cannot watch; retrying", "prefix", f.Prefix, "error", err)
				f.Reset(nil)
			}
		}
		backoffAfter(lastErr).Sleep(ctx, failures)
	}
}

// apply handles one update. A watch begins with a listing, whose pages accumulate in listed.
func (f Follower) apply(u lease.WatchUpdate, listed map[string]lease.Record) {
	if u.Reset {
		clear(listed)
	}
	for _, r := range u.Records {
		if f.Keep(r.Key) {
			listed[r.Key] = r
		}
	}

	if u.Synced {
		// The listing is complete. No event follows for a lease that expired during it, so drop those here. A
		// lease that is listed with a session is held, whatever its own expiry time says.
		maps.DeleteFunc(listed, func(_ string, r lease.Record) bool { return r.Session == 0 && r.ExpiredAt(u.Now) })
		f.Reset(listed)
		clear(listed)
	}

	for _, e := range u.Events {
		if f.Keep(e.Record.Key) {
			f.Event(e)
		}
	}
}
