package check_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// sessionRun is a valid run in which session 7 keeps keys for several TTLs. "e" is evicted, and "k"
// and "l" expire with the session.
func sessionRun() history.Run {
	// now and until are the time of the event and the lease's expiry, in milliseconds. Session 0 means none.
	event := func(kind lease.EventKind, key string, session lease.SessionID, now, until time.Duration) history.Watched {
		return history.Watched{
			Mark: history.WatchEvent, Event: kind.String(), Key: key, Owner: "a", Epoch: 1, Session: session,
			Index: uint64(now), At: at(now * ms), LeaseUntil: at(until * ms), Evicted: key == "e" && now >= 3000,
		}
	}
	return history.Run{
		Info: history.Info{Length: 8 * time.Second},
		LocalViews: []history.LocalView{
			{Holder: "a", Key: "e", Epoch: 1, From: 20 * ms, Until: 3700 * ms},
			{Holder: "a", Key: "k", Epoch: 1, From: 20 * ms, Until: 5900 * ms},
		},
		Watched: []history.Watched{
			0:  {Mark: history.WatchBegan},
			1:  {Mark: history.WatchReset, Index: 1, At: at(0)},
			2:  event(lease.Acquired, "e", 0, 10, 1010),
			3:  event(lease.Acquired, "k", 0, 10, 1010),
			4:  event(lease.Acquired, "l", 0, 10, 1010),
			5:  event(lease.Renewed, "e", 7, 300, 1300),
			6:  event(lease.Renewed, "k", 7, 300, 1300),
			7:  event(lease.Renewed, "l", 7, 300, 1300),
			8:  event(lease.Evicted, "e", 0, 3000, 3800),
			9:  event(lease.Expired, "e", 0, 3800, 3800),
			10: event(lease.Expired, "k", 7, 6100, 6000),
			11: event(lease.Expired, "l", 7, 6100, 6000),
			12: event(lease.Acquired, "m", 0, 7000, 8000),
			13: event(lease.Renewed, "m", 8, 7300, 8300),
			14: {Mark: history.WatchReached, Index: 7500, At: at(7500 * ms)},
		},
	}
}

func checkSessionRun(edit historyEdit) check.Verdict {
	run := sessionRun()
	edit(&run)
	run.Watched = receivedBy("w1", run.Watched)
	return check.Run(run, check.Options{})
}

func TestSessionExtendsLeasesWithoutEvents(t *testing.T) {
	v := checkSessionRun(func(r *history.Run) {
		r.LocalViews = append(r.LocalViews, history.LocalView{Holder: "a", Key: "m", Epoch: 1, From: 7100 * ms, Until: time.Minute})
	})
	for _, name := range []string{"well-formed", "sessions", "watch", "local-views"} {
		assert.Equal(t, check.Pass, v.Check(name).Status, v.Summary())
	}
}

// Each case edits sessionRun, whose watch entries are numbered there, and names the check that must report the
// text.
func TestSessionViolations(t *testing.T) {
	for _, c := range []struct {
		check, text string
		edit        historyEdit
	}{
		{"sessions", "belongs to a", func(r *history.Run) { r.Watched[7].Owner = "b" }},
		{"sessions", "the session had expired", func(r *history.Run) { r.Watched[13].Session = 7 }},
		{"sessions", "only a renewal", func(r *history.Run) { r.Watched[8].Session = 7 }},
		{"sessions", "only a renewal", func(r *history.Run) { r.Watched[12].Session = 8 }},
		{"sessions", "was extended after", func(r *history.Run) { r.Watched[11].LeaseUntil = at(6050 * ms) }},
		{"sessions", "no expiry event", func(r *history.Run) { r.Watched = slices.Delete(r.Watched, 11, 12) }},
		{"watch", "no expiry event", func(r *history.Run) { r.Watched[6].Session = 0 }},
		{"watch", "it was held until", func(r *history.Run) { r.Watched[10].LeaseUntil = at(1200 * ms) }},
		{"local-views", "saw the lease end", func(r *history.Run) { r.LocalViews[0].Until = 5900 * ms }},
		{"local-views", "longer than any response", func(r *history.Run) {
			r.Ops = []history.Op{{Kind: history.EvictNow, Key: "e", Epoch: 1, Outcome: history.Unknown}}
			r.Watched[8].LeaseUntil = r.Watched[8].At
			r.LocalViews[0].Until = 7000 * ms
			r.Watched = slices.Delete(r.Watched, 9, 10)
		}},
	} {
		assert.Contains(t, fmt.Sprint(checkSessionRun(c.edit).Check(c.check).Violations), c.text)
	}
}

// "e" is released at 3000 ms, but stays taken until 3800. The watch ends there, and an operator evicts the
// lease at 3500. No watcher has seen the evicted record, which is not a violation.
func TestWatchThatEndsAfterDelayedReleaseMayMissEviction(t *testing.T) {
	v := checkSessionRun(func(r *history.Run) {
		released := r.Watched[8]
		released.Event = lease.Released.String()
		released.Evicted = false
		r.Watched = append(r.Watched[:8], released, history.Watched{Mark: history.WatchReached, Index: 3000, At: at(3000 * ms)})
		r.Stored = []lease.HistoryEntry{{Index: 3500, Op: lease.OpEvict, Key: "e", Owner: "a", Epoch: 1, At: at(3500 * ms)}}
		r.Ops = []history.Op{{
			Kind: history.Evict, Key: "e", Epoch: 1, Call: 3500 * ms, Return: 3501 * ms, Outcome: history.OK, Now: at(3500 * ms),
			Record: lease.Record{Key: "e", Owner: "a", Epoch: 1, LeaseUntil: released.LeaseUntil, Evicted: true},
		}}
	})
	assert.NotContains(t, v.Summary(), "no watcher received")
}
