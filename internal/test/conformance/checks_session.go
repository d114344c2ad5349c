package conformance

import (
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A renewal that names a session "attaches" the lease to it. The lease is "detached" when it is released, when it moves
// to another session, or when its owner calls Forget to declare the key's data erased. Each renewal of a session
// reports the detached keys that the caller has not acknowledged. For example, after x, y and z were detached, a
// request with Acknowledged = 1 gets Detachments = 3 and Detached = [y z].
//
// Leases and sessions last for ttl, 10 s, on a clock that only t.advance moves. The checks use these helpers:
//
//	a := t.claimant("a")        sends requests as owner "a", for one key
//	a.granted(1)                acquires the key, and expects epoch 1; renew(1) and release(1) also name the epoch
//	s := a.openSession()        s embeds its next renewal request, so a check can set s.Acknowledged or s.Releases
//	s.hold("k")                 acquires k and attaches it, and returns a claimant for k
//	s.renewWantLeaseCount(2)    renews the session, and expects 2 attached leases
//	s.wantAttached(a)           tries to attach the lease of a, and expects that to succeed
//	t.wantState(result, want)   want.left is the remaining time; without it, the lease must have ended

func sessionChecks() []Check {
	return []Check{
		{"a session extends its attached leases and no others", sessionExtendsAttached},
		{"an attached lease keeps its own later expiry", attachedKeepsOwnExpiry},
		{"an expired session never resumes", sessionNeverResumes},
		{"only its owner can use a session", sessionBelongsToOwner},
		{"a session reports detached keys until they are acknowledged", sessionReportsDetached},
		{"a session reports any number of detachments in pages", sessionPagesDetached},
		{"a session shows what another caller has acknowledged", sessionShowsAcknowledged},
		{"a session renewal applies its releases first", sessionAppliesReleases},
	}
}

func sessionExtendsAttached(t *checkRun) {
	standalone := t.claimant("a")
	s := standalone.openSession()
	attached := s.hold("attached")
	standalone.granted(1)
	s.renewWantLeaseCount(1)
	history := attached.history()
	equal(t, "number of entries", len(history), 2) // the grant, and the renewal that attached it
	if t.err == nil {
		equal(t, "session in the history", history[1].Session, s.Session)
	}

	equal(t, "session after a plain renewal", t.wantSuccess(attached.renew(1)).Record.Session, s.Session)
	// Renew only the session, each time just before it expires, until the leases' own TTL is long past.
	for range 2 {
		t.advance(ttl - time.Millisecond)
		s.renewWantLeaseCount(1)
	}

	t.wantState(attached.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	t.wantState(standalone.read(), expectedRecord{owner: "a", epoch: 1})
	t.advance(ttl - time.Millisecond)
	b := t.claimant("b").forKey(attached.key)
	equal(t, "remaining", t.wantHeld(b.acquire()).Remaining, time.Millisecond)
	t.advance(time.Millisecond)
	equal(t, "session of the next lease", b.granted(2).Record.Session, noSession)
}

func attachedKeepsOwnExpiry(t *checkRun) {
	a := t.claimant("a")
	s := a.openSession()
	a.forTTL(2 * ttl).granted(1)
	s.wantAttached(a)
	s.renewWantLeaseCount(1)
	t.advance(ttl)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

func sessionNeverResumes(t *checkRun) {
	a := t.claimant("a")
	s := a.openSession()
	attached := s.hold("attached")
	t.advance(ttl)
	s.renewWantLost()
	t.wantLost(attached.renew(1))
	equal(t, "a new session ID", a.openSession().Session > s.Session, true)
	// The expired session accepts no new lease, and the attempt does not revive it.
	a.granted(1)
	s.wantNotAttached(a)
	s.renewWantLost()
}

func sessionBelongsToOwner(t *checkRun) {
	s := t.claimant("a").openSession()
	b := t.claimant("b")
	b.granted(1)
	s.wantNotAttached(b)
	s.renewWantLeaseCount(0)
	s.Owner = "b"
	s.renewWantLost()
}

func sessionReportsDetached(t *checkRun) {
	s := t.claimant("a").openSession()
	other := t.claimant("a").openSession()
	kept := s.hold("kept")
	released := s.hold("released")
	delayed := s.hold("delayed")
	forgotten := s.hold("forgotten")
	moved := s.hold("moved")

	t.wantSuccess(released.release(1))
	t.wantSuccess(delayed.releaseAfter(1, lease.MaxTTL)) // detaches now, but the key stays taken until it expires
	t.wantSuccess(forgotten.forget(1))
	other.wantAttached(moved)
	keys := []string{released.key, delayed.key, forgotten.key, moved.key}

	// Each renewal must report the keys that are not acknowledged. The repeated 0 shows that merely reporting a key
	// does not remove it.
	for _, acknowledged := range []uint64{0, 0, 1, 4} {
		s.Acknowledged = acknowledged
		result := s.renewWantLeaseCount(1)
		s.wantDetachedPage(result, keys)
	}

	// A further renewal must not extend the detached leases.
	t.advance(time.Second)
	s.renewWantLeaseCount(1)
	for _, c := range []claimant{delayed, forgotten, moved} {
		equal(t, "remaining after a detachment", c.read().Remaining, ttl-time.Second)
	}

	// Detaching must not shorten a lease. This one has 9 s left of its own, but 10 s through the session.
	afterForget := t.wantSuccess(kept.forget(1))
	t.wantState(afterForget, expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1}) // floor is the forgotten epoch
}

// sessionPagesDetached needs more detachments than fit in a page. It gets them from a single lease with a key of
// the maximum length, which it moves to another session and back many times. It then reads and acknowledges each
// page.
func sessionPagesDetached(t *checkRun) {
	const fullPage = protocol.MaxDetachedBytes / lease.MaxKeyBytes
	const movesPerBatch = 100
	s := t.claimant("a").openSession()
	other := t.claimant("a").openSession()
	c := s.hold(strings.Repeat("x", lease.MaxKeyBytes-len(t.keys)))
	away := c.renewal(1)
	back := c.renewal(1)
	away.Session = other.Session
	back.Session = s.Session
	for range fullPage/movesPerBatch + 1 {
		_, err := do(t, "move a lease between two sessions", func() ([]lease.Outcome, error) {
			return t.subject.Store.BatchRenew(t.ctx, slices.Repeat([]lease.RenewRequest{away, back}, movesPerBatch))
		})
		t.wantNoError(err)
	}

	t.wantSuccess(c.release(1))
	total := s.renewWantLeaseCount(0).Detachments // not predictable, because a client may resend a batch
	equal(t, "more detachments than fit in a page", total > fullPage, true)
	for t.err == nil && s.Acknowledged < total {
		result := s.renewWantLeaseCount(0)
		equal(t, "detachments", result.Detachments, total)
		equal(t, "acknowledged", result.Acknowledged, s.Acknowledged)
		equal(t, "a page within the limit", len(result.Detached) <= fullPage, true)
		t.wantSequence("distinct detached keys", slices.Compact(slices.Clone(result.Detached)), []string{c.key})
		s.Acknowledged += uint64(len(result.Detached))
	}
	equal(t, "reported detachments", s.Acknowledged, total)
}

// sessionShowsAcknowledged has a second caller acknowledge the session's only detachment. The store then stops
// reporting that key. The first caller can tell that it has missed one, because it sends Acknowledged = 0 and gets back
// 1.
func sessionShowsAcknowledged(t *checkRun) {
	s := t.claimant("a").openSession()
	t.wantSuccess(s.hold("released").release(1))
	other := s
	other.Acknowledged = 100 // more than exist, so the store must lower it to 1
	equal(t, "acknowledged beyond the detachments", other.renewWantLeaseCount(0).Acknowledged, 1)
	equal(t, "acknowledged", s.renewWantLeaseCount(0).Acknowledged, 1)
}

func sessionAppliesReleases(t *checkRun) {
	s := t.claimant("a").openSession()
	released := s.hold("released")
	delayed := s.hold("delayed")
	kept := s.hold("kept")
	// The first release names epoch 2 instead of 1, so only the second takes effect.
	s.Releases = []lease.ReleaseRequest{kept.releaseRequest(2), {Key: released.key, Owner: "a", Epoch: 1}}
	equal(t, "detachments", s.renewWantLeaseCount(2).Detachments, 1)
	t.wantState(released.read(), expectedRecord{owner: "a", epoch: 1})
	t.advance(time.Second)
	// A release with Keep detaches the lease, but leaves the key taken, here until the lease expires. That reveals the
	// order: the lease has 9 s left if it was detached before the session was renewed, and 10 s otherwise.
	s.Releases = append(s.Releases, lease.ReleaseRequest{Key: delayed.key, Owner: "a", Epoch: 1, Keep: lease.MaxTTL})
	s.renewWantLeaseCount(1)
	t.wantState(delayed.read(), expectedRecord{owner: "a", epoch: 1, left: ttl - time.Second})
	t.wantState(kept.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

// sessionExpiresEachKey needs a watch, so it is listed in [eventChecks]. The session is last renewed at 5 s, so the
// leases that are still attached expire at 15 s. An expected event has the form "KIND KEY OWNER EPOCH @MILLISECONDS".
func sessionExpiresEachKey(t *checkRun) {
	w := t.watch(t.all())
	w.awaitStart()
	s := t.claimant("a").openSession()
	s.hold("k1")
	s.hold("k2")
	released := s.hold("k3")

	t.advance(ttl / 2)
	s.renewWantLeaseCount(3)
	t.advance(ttl / 2)
	t.wantSuccess(released.release(1))
	t.advance(ttl / 2)
	t.markEnd(released.key) // grants this free key to a special owner, at whose event w.events() stops

	t.wantSequence("events", t.describeEvents(w.events()), []string{
		"acquired k1 a 1 @0",
		"renewed k1 a 1 @0",
		"acquired k2 a 1 @0",
		"renewed k2 a 1 @0",
		"acquired k3 a 1 @0",
		"renewed k3 a 1 @0",
		"released k3 a 1 @10000",
		"expired k1 a 1 @15000",
		"expired k2 a 1 @15000",
	})
	listed := t.watch(lease.WatchRequest{Prefix: t.keys, Sync: true}).listing()
	equal(t, "session of an expired lease in a listing", listed.records[t.key("k1")].Session, noSession)
}
