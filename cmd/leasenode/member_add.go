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
	// How often a learner's progress is polled and printed.
	memberPollInterval   = 250 * time.Millisecond
	memberReportInterval = 2 * time.Second
	// A learner is promoted after staying within caughtUpEntries of the latest index for
	// caughtUpTime. A voter that cannot keep up would slow down the cluster.
	caughtUpEntries = 1000
	caughtUpTime    = 3 * time.Second
)

// addMember applies a change that adds a learner, then promotes it unless learner is set.
func (a *app) addMember(ctx context.Context, c clusterClient, change lease.MemberChange, learner bool) error {
	if err := a.changeMember(ctx, c, change); err != nil {
		return err
	}
	if learner {
		return nil
	}
	if err := a.promote(ctx, c, change.ID); err != nil {
		return fmt.Errorf("%s was added but is not a voter yet: %w; rerun the command to resume",
			change.ID, asPartial(err))
	}
	return nil
}

// promote waits for a learner to catch up, then promotes it.
func (a *app) promote(ctx context.Context, c clusterClient, id string) error {
	if a.timeoutGiven {
		var cancel context.CancelFunc
		ctx, cancel = a.withTimeout(ctx, 0)
		defer cancel()
	}
	progress := learnerProgress{app: a, id: id}
	for {
		query, cancel := a.withTimeout(ctx, 0)
		status, err := c.Status(query)
		cancel()
		done := false
		if err == nil {
			done = progress.observe(status)
		}
		if done {
			err := a.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberPromote, ID: id})
			if rejected, ok := errors.AsType[*lease.MemberError](err); !ok || !rejected.Transient {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("interrupted while catching up: %w", context.Cause(ctx))
		case <-time.After(memberPollInterval):
		}
	}
}

// learnerProgress tracks a learner that is catching up.
type learnerProgress struct {
	*app
	id       string
	since    time.Time // when it caught up; zero while it lags
	reported time.Time
	seen     bool // it has appeared as a member
}

// observe records a status, and prints progress periodically. It reports whether the learner has been
// caught up for long enough, or was promoted or removed by someone else.
func (p *learnerProgress) observe(s client.Status) (done bool) {
	latest := uint64(0)
	applied := uint64(0)
	voter := false
	member := false
	for _, m := range s.Members {
		latest = max(latest, m.AppliedIndex)
		if m.ID == p.id {
			applied = m.AppliedIndex
			voter = m.Role != "learner"
			member = true
			p.seen = true
		}
	}

	removed := p.seen && !member
	behind := latest - applied
	switch {
	case voter || removed:
		return true
	case applied == 0 || behind > caughtUpEntries:
		p.since = time.Time{}
		if time.Since(p.reported) > memberReportInterval {
			p.reported = time.Now()
			p.notice("%s is catching up: %d of %d log entries applied", p.id, applied, latest)
		}
		return false
	case p.since.IsZero():
		p.since = time.Now()
	}
	return time.Since(p.since) >= caughtUpTime
}
