package api

import (
	"context"
	"errors"
	"sync"
	"time"
)

// electionWait is how long after losing its leader a node expects a new one. Later it rejects calls
// immediately: it may be partitioned, and its clients should try other nodes.
const electionWait = time.Second

// errLeaderChanged ends the calls that were forwarded to a previous leader.
var errLeaderChanged = errors.New("the leader has changed")

// leaderTracker notices when the leader changes. A follower uses it to hold calls during an
// election, and to cancel the calls that it has forwarded to the previous leader. It is safe for
// concurrent use.
type leaderTracker struct {
	leader func() string // the ID; empty if none is known

	mu sync.Mutex
	// last is the latest leader, until electionWait after it was last seen.
	last string
	// seen is when a leader was last known.
	seen time.Time
	// tenure and election are those of the current [leaderView].
	tenure    context.Context
	endTenure context.CancelFunc
	election  chan struct{}
}

// leaderView is what a node knows about the leader at one instant.
type leaderView struct {
	// id is empty if no leader is known.
	id string
	// tenure ends when another node leads, or none has for electionWait. It outlasts the start of an
	// election, because the leader may still respond, and a failure should name its successor.
	tenure context.Context
	// election is closed when a leader is known or electionWait is over; nil outside an election.
	election <-chan struct{}
}

func newLeaderTracker(leader func() string) *leaderTracker {
	t := &leaderTracker{leader: leader}
	t.tenure, t.endTenure = context.WithCancel(context.Background())
	return t
}

// observe returns the current view, and ends the tenure and the election of earlier views if they
// are over. [Health] calls it periodically and whenever the leader changes.
func (t *leaderTracker) observe() leaderView {
	t.mu.Lock()
	defer t.mu.Unlock()

	id := t.leader()
	if id != "" {
		t.seen = time.Now()
	}

	electing := id == "" && time.Since(t.seen) < electionWait
	switch {
	case electing && t.election == nil:
		t.election = make(chan struct{})
	case !electing && t.election != nil:
		close(t.election)
		t.election = nil
	}

	if !electing && id != t.last {
		t.endTenure()
		t.last = id
		t.tenure, t.endTenure = context.WithCancel(context.Background())
	}
	return leaderView{id: id, tenure: t.tenure, election: t.election}
}

// await returns the view after the election in progress, if any. It leaves the caller half of the
// time of ctx to try another node.
func (t *leaderTracker) await(ctx context.Context) leaderView {
	view := t.observe()
	if view.election == nil {
		return view
	}

	wait := electionWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}

	select {
	case <-view.election:
	case <-time.After(wait):
	case <-ctx.Done():
		return view
	}
	return t.observe()
}
