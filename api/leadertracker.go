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
//
// For example, a follower sees this:
//
//	0.0 s  n1 leads            Calls are forwarded to n1. Its "tenure" is a context that can cancel them.
//	5.0 s  no leader is known  An election begins. New calls wait, and those at n1 continue.
//	5.3 s  n2 leads            The tenure of n1 ends, which cancels its calls. The waiting calls go to n2.
//
// If there were still no leader at 6.0 s (electionWait), the tenure would end then, and the waiting calls would
// fail.
type leaderTracker struct {
	leader func() string // the ID; empty if none is known

	mu sync.Mutex
	// tenureOf is the ID of the leader to which tenure belongs. It is empty if none has been known for
	// electionWait.
	tenureOf string
	// leaderSeenAt is when a leader was last known.
	leaderSeenAt time.Time
	// tenure and election are those of the current [leaderView].
	tenure    context.Context
	endTenure context.CancelFunc
	election  chan struct{}
}

// leaderView is what a node knows about the leader at one instant.
type leaderView struct {
	// id is empty if no leader is known.
	id string
	// tenure ends when another node leads, or when no leader has been known for electionWait. It does not end
	// when an election begins, because the old leader may still respond. Waiting also lets the error of a
	// canceled call name the new leader.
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
		t.leaderSeenAt = time.Now()
	}

	electing := id == "" && time.Since(t.leaderSeenAt) < electionWait
	switch {
	case electing && t.election == nil:
		t.election = make(chan struct{})
	case !electing && t.election != nil:
		close(t.election)
		t.election = nil
	}

	if !electing && id != t.tenureOf {
		t.endTenure()
		t.tenureOf = id
		t.tenure, t.endTenure = context.WithCancel(context.Background())
	}
	return leaderView{id: id, tenure: t.tenure, election: t.election}
}

// await waits for the election in progress, if any, and returns the view. It waits for at most half of the time
// that ctx has left, so that the client can still try another node.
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
