package api

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const noLeader = ""

// fakeElection is a follower's consensus, whose leader the test sets.
type fakeElection struct {
	Consensus
	leader  atomic.Value
	changed chan struct{}
}

func (e *fakeElection) IsLeader() bool { return false }
func (e *fakeElection) Leader() Leader { return Leader{ID: e.leader.Load().(string)} }
func (e *fakeElection) elect(id string) {
	e.leader.Store(id)
	e.changed <- struct{}{}
}

// A follower sees n1 lead, a short election that n2 wins, and then a lasting outage. A view's tenure is the
// context that cancels the calls forwarded to its leader.
func TestCallsWaitForAnElectionButNotForAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeElection{changed: make(chan struct{}, 1)}
		e.elect(noLeader)
		h := NewHealth(Config{ID: "n3", Backend: func() Backend { return Backend{Consensus: e} }, LeaderChanged: e.changed})
		h.wg.Go(h.checkLoop)
		defer h.Close()
		// await acts as a call with that timeout. It checks which leader the call finds, and how long it waits.
		await := func(what string, timeout time.Duration, id string, want time.Duration) leaderView {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			view := h.leaders.await(ctx)
			if took := time.Since(began); view.id != id || took != want {
				t.Errorf("%s: leader %q after %v, want %q after %v", what, view.id, took, id, want)
			}
			synctest.Wait()
			return view
		}
		await("before the first leader", time.Minute, noLeader, 0)
		e.elect("n1")
		first := await("with a leader", time.Minute, "n1", 0)

		e.elect(noLeader)
		await("with a short deadline", 20*time.Millisecond, noLeader, 10*time.Millisecond) // half of the timeout
		if first.tenure.Err() != nil {
			t.Error("forwarded calls ended before there was a successor to name")
		}
		time.AfterFunc(33*time.Millisecond, func() { e.elect("n2") })
		second := await("during an election", time.Minute, "n2", 33*time.Millisecond)
		if first.tenure.Err() == nil || second.tenure.Err() != nil {
			t.Errorf("tenure errors: old %v, new %v, want only the old one canceled", first.tenure.Err(), second.tenure.Err())
		}

		e.elect(noLeader)
		await("at the start of an outage", time.Minute, noLeader, electionWait)
		await("later in the outage", time.Minute, noLeader, 0)
		if second.tenure.Err() == nil {
			t.Error("forwarded calls still wait for a lost leader")
		}
	})
}
