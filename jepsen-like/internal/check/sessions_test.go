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

// These tests give the checker a handwritten run, and then edit it to contain one violation. A run has what a watcher
// received (Watched), and the intervals in which a holder considered a lease valid (LocalViews). The renewals of a
// session produce no events, so the checker has to infer them from when its leases expire.

// Indexes in the watch entries of sessionRun, whose keys are "e", "k", "l" and "m".
const (
	sessionWatchBegan = iota
	sessionWatchReset
	eAcquired
	kAcquired
	lAcquired
	eAttached
	kAttached
	lAttached
	eEvicted
	eExpired
	kExpired
	lExpired
	mAcquired
	mAttached
	sessionWatchEnded
)

// sessionRun returns a valid run with a TTL of 1000 ms:
//
//	  10 ms  "a" acquires the keys "e", "k" and "l".
//	 300 ms  Their first renewals attach them to session 7, which then keeps them for several TTLs.
//	3000 ms  "e" is evicted, which detaches it. It expires at 3800 ms.
//	6000 ms  The session expires, and with it "k" and "l".
//	7000 ms  "a" acquires "m", and then attaches it to session 8.
func sessionRun() history.Run {
	const noSession = 0
	// now and until are the time of the event and the lease's expiry, in milliseconds.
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
			sessionWatchBegan: {Mark: history.WatchBegan},
			sessionWatchReset: {Mark: history.WatchReset, Index: 1, At: at(0)},
			eAcquired:         event(lease.Acquired, "e", noSession, 10, 1010),
			kAcquired:         event(lease.Acquired, "k", noSession, 10, 1010),
			lAcquired:         event(lease.Acquired, "l", noSession, 10, 1010),
			eAttached:         event(lease.Renewed, "e", 7, 300, 1300),
			kAttached:         event(lease.Renewed, "k", 7, 300, 1300),
			lAttached:         event(lease.Renewed, "l", 7, 300, 1300),
			eEvicted:          event(lease.Evicted, "e", noSession, 3000, 3800),
			eExpired:          event(lease.Expired, "e", noSession, 3800, 3800),
			kExpired:          event(lease.Expired, "k", 7, 6100, 6000),
			lExpired:          event(lease.Expired, "l", 7, 6100, 6000),
			mAcquired:         event(lease.Acquired, "m", noSession, 7000, 8000),
			mAttached:         event(lease.Renewed, "m", 8, 7300, 8300),
			sessionWatchEnded: {Mark: history.WatchReached, Index: 7500, At: at(7500 * ms)},
		},
	}
}

func checkSessionRun(edit historyEdit) check.Verdict {
	run := sessionRun()
	edit(&run)
	run.Watched = receivedBy("w1", run.Watched)
	return runChecks(run, check.Options{})
}

// The session of "m" has not been seen to expire, so its holder may count on the lease long after its last event.
func TestSessionExtendsLeasesWithoutEvents(t *testing.T) {
	v := checkSessionRun(func(r *history.Run) {
		r.LocalViews = append(r.LocalViews, history.LocalView{Holder: "a", Key: "m", Epoch: 1, From: 7100 * ms, Until: time.Minute})
	})
	for _, name := range []string{"well-formed", "sessions", "watch", "local-views"} {
		assert.Equal(t, check.Pass, v.Check(name).Status, v.Summary())
	}
}

// Each case edits sessionRun, and names the check that must report the text.
func TestSessionViolations(t *testing.T) {
	for _, c := range []struct {
		check, text string
		edit        historyEdit
	}{
		{
			// Two owners share a session.
			check: "sessions",
			text:  "belongs to a",
			edit:  func(r *history.Run) { r.Watched[lAttached].Owner = "b" },
		},
		{
			// A lease is attached to a session that has expired.
			check: "sessions",
			text:  "the session had expired",
			edit:  func(r *history.Run) { r.Watched[mAttached].Session = 7 },
		},
		{
			// An eviction leaves its lease attached.
			check: "sessions",
			text:  "only a renewal",
			edit:  func(r *history.Run) { r.Watched[eEvicted].Session = 7 },
		},
		{
			// A new lease is attached from the start.
			check: "sessions",
			text:  "only a renewal",
			edit:  func(r *history.Run) { r.Watched[mAcquired].Session = 8 },
		},
		{
			// "l" lasts longer than its session, whose end is known from "k".
			check: "sessions",
			text:  "was extended after",
			edit:  func(r *history.Run) { r.Watched[lExpired].LeaseUntil = at(6050 * ms) },
		},
		{
			// "l" does not expire with its session.
			check: "sessions",
			text:  "no expiry event",
			edit:  func(r *history.Run) { r.Watched = slices.Delete(r.Watched, lExpired, lExpired+1) },
		},
		{
			// "k" is never attached, so it should have expired at 1300 ms.
			check: "watch",
			text:  "no expiry event",
			edit:  func(r *history.Run) { r.Watched[kAttached].Session = 0 },
		},
		{
			// "k" expires before the 1300 ms that its renewal has granted.
			check: "watch",
			text:  "it was held until",
			edit:  func(r *history.Run) { r.Watched[kExpired].LeaseUntil = at(1200 * ms) },
		},
		{
			// The holder counts on "e" after it has expired.
			check: "local-views",
			text:  "saw the lease end",
			edit:  func(r *history.Run) { r.LocalViews[0].Until = 5900 * ms },
		},
		{
			// "e" is evicted immediately, which its holder cannot know. But nothing has promised it 7000 ms.
			check: "local-views",
			text:  "longer than any response",
			edit: func(r *history.Run) {
				r.Ops = []history.Op{{Kind: history.EvictNow, Key: "e", Epoch: 1, Outcome: history.Unknown}}
				r.Watched[eEvicted].LeaseUntil = r.Watched[eEvicted].At
				r.LocalViews[0].Until = 7000 * ms
				r.Watched = slices.Delete(r.Watched, eExpired, eExpired+1)
			},
		},
	} {
		assert.Contains(t, fmt.Sprint(checkSessionRun(c.edit).Check(c.check).Violations), c.text)
	}
}

// "e" is released at 3000 ms, but stays taken until 3800. The watch ends there, and an operator evicts the
// lease at 3500. No watcher has seen the evicted record, which is not a violation.
func TestWatchThatEndsAfterDelayedReleaseMayMissEviction(t *testing.T) {
	v := checkSessionRun(func(r *history.Run) {
		released := r.Watched[eEvicted]
		released.Event = lease.Released.String()
		released.Evicted = false
		end := history.Watched{Mark: history.WatchReached, Index: 3000, At: at(3000 * ms)}
		r.Watched = append(r.Watched[:eEvicted], released, end)
		r.Stored = []lease.HistoryEntry{{Index: 3500, Op: lease.OpEvict, Key: "e", Owner: "a", Epoch: 1, At: at(3500 * ms)}}
		r.Ops = []history.Op{{
			Kind: history.Evict, Key: "e", Epoch: 1, Call: 3500 * ms, Return: 3501 * ms, Outcome: history.OK, Now: at(3500 * ms),
			Record: lease.Record{Key: "e", Owner: "a", Epoch: 1, LeaseUntil: released.LeaseUntil, Evicted: true},
		}}
	})
	assert.NotContains(t, v.Summary(), "no watcher received")
}
