package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// This file adds a node to the cluster, for "member add", "member replace" and "kubernetes join". The node first
// becomes a learner, which receives the Raft log but does not vote. Once it has caught up, it is promoted to
// voter.

const (
	// How often a learner's progress is polled and printed.
	memberPollInterval   = 250 * time.Millisecond
	memberReportInterval = 2 * time.Second
	// A learner is promoted after staying within caughtUpEntries of the latest index for
	// caughtUpTime. A voter that cannot keep up would slow down the cluster.
	caughtUpEntries = 1000
	caughtUpTime    = 3 * time.Second
)

// addVoter applies a change that adds a learner, and then promotes the learner.
func (a *app) addVoter(ctx context.Context, c clusterClient, change lease.MemberChange) error {
	if err := a.changeMember(ctx, c, change); err != nil {
		return err
	}
	if err := a.promote(ctx, c, change.ID); err != nil {
		return fmt.Errorf("%s was added but is not a voter yet: %w; rerun the command to resume",
			change.ID, asPartial(err))
	}
	return nil
}

// promote waits for a learner to catch up, then promotes it. Catching up can take long, so there is no time limit
// unless the user has given --timeout.
func (a *app) promote(ctx context.Context, c clusterClient, id string) error {
	if a.timeoutGiven {
		var cancel context.CancelFunc
		ctx, cancel = a.withTimeout(ctx)
		defer cancel()
	}
	progress := learnerProgress{app: a, id: id}
	for {
		queryCtx, cancel := a.withTimeout(ctx)
		status, err := c.Status(queryCtx)
		cancel()
		shouldPromote := false
		if err == nil {
			shouldPromote = progress.observe(status)
		} else if ctx.Err() == nil {
			progress.report("waiting: %s", a.message(&readError{err}))
		}
		if shouldPromote {
			err := a.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberPromote, ID: id})
			rejection, isRejected := errors.AsType[*lease.MemberError](err)
			shouldRetry := isRejected && rejection.Transient
			if !shouldRetry {
				return err // nil if the node is a voter now
			}
			progress.report("waiting: %s", err)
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
	id            string
	caughtUpSince time.Time // when it caught up; zero while it lags
	reportedAt    time.Time
	wasMember     bool // a status has listed it; until then, its absence does not mean a removal
}

// report prints why the promotion is delayed, at most once per memberReportInterval.
func (p *learnerProgress) report(format string, args ...any) {
	if time.Since(p.reportedAt) > memberReportInterval {
		p.reportedAt = time.Now()
		p.notice(format, args...)
	}
}

// observe records a status, and prints progress periodically. It returns true when it is time to request the promotion,
// normally because the learner has been caught up for caughtUpTime.
func (p *learnerProgress) observe(s client.Status) (shouldPromote bool) {
	var latest uint64  // the highest applied index of any member
	var applied uint64 // the learner's applied index
	var isMember, isVoter bool
	for _, m := range s.Members {
		latest = max(latest, m.AppliedIndex)
		if m.ID == p.id {
			applied = m.AppliedIndex
			isVoter = m.Role != "learner"
			isMember = true
			p.wasMember = true
		}
	}

	wasRemoved := p.wasMember && !isMember
	isLagging := applied == 0 || latest-applied > caughtUpEntries
	switch {
	case isVoter || wasRemoved:
		// Someone else has promoted or removed the learner, so there is nothing to wait for.
		return true
	case isLagging:
		p.caughtUpSince = time.Time{}
		p.report("%s is catching up: %d of %d log entries applied", p.id, applied, latest)
		return false
	case p.caughtUpSince.IsZero():
		p.caughtUpSince = time.Now()
	}
	return time.Since(p.caughtUpSince) >= caughtUpTime
}
