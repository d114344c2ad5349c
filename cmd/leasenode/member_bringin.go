package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

const (
	// memberPoll is how often a learner that catches up is looked at, memberReport how often
	// that is said.
	memberPoll   = 250 * time.Millisecond
	memberReport = 2 * time.Second
	// A learner gets a vote when it has been no more than caughtUpEntries behind for
	// caughtUpTime: one that cannot keep up would hold up the cluster.
	caughtUpEntries = 1000
	caughtUpTime    = 3 * time.Second
)

// bringIn makes a node a learner by a change, and then a voter unless it is to stay one.
func (a *app) bringIn(ctx context.Context, c clusterClient, change lease.MemberChange, learner bool) error {
	if err := a.changeMember(ctx, c, change); err != nil || learner {
		return err
	}
	if err := a.promote(ctx, c, change.ID); err != nil {
		return fmt.Errorf("%s was added, and is no voter yet: %w; to go on, repeat the command", change.ID, asPartlyDone(err))
	}
	return nil
}

// promote waits until a learner has caught up, and gives it a vote.
func (a *app) promote(ctx context.Context, c clusterClient, id string) error {
	if a.timeoutGiven {
		var cancel context.CancelFunc
		ctx, cancel = a.within(ctx, 0)
		defer cancel()
	}
	progress := catchingUp{app: a, id: id}
	for {
		look, cancel := a.within(ctx, 0)
		status, err := c.Status(look)
		cancel()
		if err == nil && progress.done(status) {
			err := a.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberPromote, ID: id})
			if rejected, ok := errors.AsType[*lease.MemberError](err); !ok || !rejected.Transient {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("stopped while it caught up: %w", context.Cause(ctx))
		case <-time.After(memberPoll):
		}
	}
}

// catchingUp follows a learner.
type catchingUp struct {
	*app
	id       string
	since    time.Time // when it had caught up; zero if it has not
	reported time.Time
	seen     bool // a status had it as a member
}

// done reports whether the learner has caught up for long enough, or is no learner any more:
// somebody else has promoted or removed it. It says now and then how far it is.
func (p *catchingUp) done(s client.Status) bool {
	latest, applied, voter, member := uint64(0), uint64(0), false, false
	for _, m := range s.Members {
		latest = max(latest, m.AppliedIndex)
		if m.ID == p.id {
			applied, voter = m.AppliedIndex, m.Role != "learner"
			member, p.seen = true, true
		}
	}
	switch behind := latest - applied; {
	case voter, p.seen && !member:
		return true
	case applied == 0 || behind > caughtUpEntries:
		p.since = time.Time{}
		if time.Since(p.reported) > memberReport {
			p.reported = time.Now()
			p.notice("%s is catching up: %d of %d log entries applied", p.id, applied, latest)
		}
		return false
	case p.since.IsZero():
		p.since = time.Now()
	}
	return time.Since(p.since) >= caughtUpTime
}
