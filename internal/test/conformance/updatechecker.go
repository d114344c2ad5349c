package conformance

import "github.com/leasenode/leasenode/lease"

// updateChecker checks the invariants of one watch's updates.
//
// A listing runs from an update with Reset to one with Synced. Until it is complete, updates have only records.
// After it, they have events, and positions from which a watch can resume.
type updateChecker struct {
	t              *checkRun
	position       lease.Position // the latest that the watch has reported
	lastEventIndex uint64
	inListing      bool
}

func (c *updateChecker) check(u lease.WatchUpdate) {
	if u.Reset {
		*c = updateChecker{t: c.t, inListing: true}
	}
	if u.Synced {
		c.inListing = false
	}
	if c.inListing {
		c.checkListingUpdate(u)
		return
	}

	c.checkLiveUpdate(u)
	c.advance(u)
	// The position must cover all delivered events, or a watch that resumes from it would repeat some.
	if c.position.Index < c.lastEventIndex {
		c.t.failf("want a position at or after delivered entry %d, got %v", c.lastEventIndex, c.position)
	}
}

func hasPosition(u lease.WatchUpdate) bool { return u.Position != (lease.Position{}) }

func (c *updateChecker) checkListingUpdate(u lease.WatchUpdate) {
	if hasPosition(u) || len(u.Events) > 0 {
		c.t.failf("want neither events nor a position within a listing, got %+v", u)
	}
}

// checkLiveUpdate checks an update that completes a listing, or is outside of one.
func (c *updateChecker) checkLiveUpdate(u lease.WatchUpdate) {
	if hasPosition(u) {
		c.checkPosition(u.Position)
	} else if len(u.Events) > 0 {
		c.t.failf("want a position, got %+v", u)
	}
	if len(u.Records) > 0 && !u.Synced {
		c.t.failf("want records in a listing only, got %+v", u)
	}
	for i, e := range u.Events {
		c.checkEvent(e)
		if i > 0 {
			c.checkOrder(u.Events[i-1], e)
		}
	}
}

func (c *updateChecker) checkPosition(next lease.Position) {
	otherCluster := c.position.ClusterID != "" && next.ClusterID != c.position.ClusterID
	if next.Index < c.position.Index || otherCluster {
		c.t.failf("position decreased or changed cluster: %v, then %v", c.position, next)
	}
}

func (c *updateChecker) checkEvent(e lease.Event) {
	switch {
	case e.Index <= c.position.Index:
		c.t.failf("want only events after position %v, got %+v", c.position, e)
	case e.Kind == lease.Expired && e.At.Millis() < e.Record.LeaseUntil.Millis():
		c.t.failf("expiry event precedes the lease's expiry: %+v", e)
	}
}

// checkOrder expects log order. Within one log entry, the expiries come first, ordered by when the leases expired.
func (c *updateChecker) checkOrder(previous, e lease.Event) {
	expiryInSameEntry := e.Kind == lease.Expired && e.Index == previous.Index
	switch {
	case e.Index < previous.Index:
		c.t.failf("want events in log order, got %+v after %+v", e, previous)
	case expiryInSameEntry && previous.Kind != lease.Expired:
		c.t.failf("want expiry events first in an entry, got %+v after %+v", e, previous)
	case expiryInSameEntry && e.Record.LeaseUntil.Millis() < previous.Record.LeaseUntil.Millis():
		c.t.failf("want expiry events ordered by expiry time, got %+v after %+v", e, previous)
	}
}

func (c *updateChecker) advance(u lease.WatchUpdate) {
	if n := len(u.Events); n > 0 {
		c.lastEventIndex = u.Events[n-1].Index
	}
	if hasPosition(u) {
		c.position = u.Position
	}
}
