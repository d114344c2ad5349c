package holder_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A holder renews its session about every third of the TTL, in a "round", and that extends all attached leases. But the
// store can detach a lease at any time, for example when it is evicted. The main risk is that the holder misses that,
// and keeps counting on a lease that the session no longer extends.
//
// The tests run in virtual time, with a TTL of 10 s and a margin of 2 s, which leaves a window of 8 s. Faults are
// injected with s.sessions for renewals of the session, and with s.faulty for all other calls. The common helpers:
//
//	g := s.gates.session.next()  catches the session's next renewal; s.gates.renew catches that of a single lease
//	g.apply()                    lets it reach the store
//	g.deliver()                  lets its response reach the holder
//	wantRequests(t, h, d, n)     sleeps for d, and expects that h sends at most n requests meanwhile
//	fence(err)                   formats why a lease is not held, as "reason, cause"

const (
	oneRound          = ttl * 4 / 10 // long enough for a round
	roundsInThreeTTLs = 10           // at most; an undisturbed holder sends one request in each
)

// gate stops one request on its way to the store, and again on its way back.
type gate struct {
	sent      chan struct{} // closed when the request has arrived at the gate
	applied   chan struct{} // closed by apply
	delivered chan struct{} // closed by deliver
}

// apply lets the store handle the request.
func (g *gate) apply() *gate {
	close(g.applied)
	synctest.Wait()
	return g
}

// deliver lets the holder handle the response.
func (g *gate) deliver() {
	close(g.delivered)
	synctest.Wait()
}

// gateSlot holds the gate for the next request of one kind, or nil if requests pass freely.
type gateSlot struct{ atomic.Pointer[gate] }

// next waits for the next request and stops it.
func (s *gateSlot) next() *gate {
	g := &gate{sent: make(chan struct{}), applied: make(chan struct{}), delivered: make(chan struct{})}
	s.Store(g)
	<-g.sent
	synctest.Wait()
	return g
}

// gatedStore lets a test reorder renewals. A stopped request outlives its timeout, as in a network.
type gatedStore struct {
	lease.Store
	sessions       lease.Store     // serves RenewSession
	done           <-chan struct{} // opens all gates when the test ends
	renew, session gateSlot
}

// pass runs call, and stops before and after it if slot has a gate.
func (s *gatedStore) pass(ctx context.Context, slot *gateSlot, call func(context.Context)) {
	g := slot.Swap(nil)
	if g == nil {
		call(ctx)
		return
	}
	await := func(step chan struct{}) {
		select {
		case <-step:
		case <-s.done:
		}
	}
	close(g.sent)
	await(g.applied)
	call(context.WithoutCancel(ctx))
	await(g.delivered)
}

func (s *gatedStore) Renew(ctx context.Context, req lease.RenewRequest) (result lease.Result, err error) {
	req.Clock = nil // the store then reports no send time, so the holder counts from before the gate
	s.pass(ctx, &s.renew, func(ctx context.Context) { result, err = s.Store.Renew(ctx, req) })
	return result, err
}

func (s *gatedStore) RenewSession(
	ctx context.Context, req lease.RenewSessionRequest,
) (result lease.SessionResult, err error) {
	req.Clock = nil
	s.pass(ctx, &s.session, func(ctx context.Context) { result, err = s.sessions.RenewSession(ctx, req) })
	return result, err
}

// jumpingClock follows the bubble's time, and can jump ahead without firing timers, as in a pause.
type jumpingClock struct {
	lease.Clock
	ahead atomic.Int64
}

func (c *jumpingClock) Monotonic() time.Duration {
	return c.Clock.Monotonic() + time.Duration(c.ahead.Load())
}

// sessionTest is a holder with an open session. A session without leases expires, so the holder starts with a lease on
// the key "other".
type sessionTest struct {
	*harness
	sessions *leasetest.Faulty // for RenewSession, so that faults of other renewals spare it
	h        *holder.Holder
	gates    *gatedStore
	local    *jumpingClock
	other    *holder.Lease
}

func withSession(t *testing.T, test func(t *testing.T, s *sessionTest)) {
	t.Helper()
	withLiveHarness(t, func(t *testing.T, w *harness) {
		s := &sessionTest{
			harness:  w,
			sessions: leasetest.NewFaulty(w.memory),
			local:    &jumpingClock{Clock: lease.NewSystemClock()},
		}
		s.gates = &gatedStore{Store: w.faulty, sessions: s.sessions, done: t.Context().Done()}
		s.h = newHolder(t, s.gates, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: s.local})
		s.other = s.attach("other")
		test(t, s)
	})
}

// attach returns a lease that only the session keeps alive.
func (s *sessionTest) attach(key string, options ...holder.AcquireOption) *holder.Lease {
	s.t.Helper()
	l, err := s.h.Acquire(s.t.Context(), key, options...)
	require.NoError(s.t, err)
	time.Sleep(2 * ttl)
	require.NotZero(s.t, s.stored(l).Record.Session, "session")
	return l
}

// stored returns the store's view of l, bypassing faults.
func (s *sessionTest) stored(l *holder.Lease) lease.Result {
	s.t.Helper()
	result, err := s.memory.Get(s.t.Context(), lease.GetRequest{Key: l.Key()})
	require.NoError(s.t, err)
	return result
}

// evict releases l at the store without telling the holder, which detaches it from the session. With a keep of 0, the
// key is free at once. With lease.MaxTTL, it stays taken for the time that it has left.
func (s *sessionTest) evict(l *holder.Lease, keep time.Duration) {
	s.t.Helper()
	_, err := s.memory.Release(s.t.Context(), lease.ReleaseRequest{
		Key:   l.Key(),
		Owner: l.Owner(),
		Epoch: l.Epoch(),
		Keep:  keep,
	})
	require.NoError(s.t, err)
}

// fail makes all later calls of method unavailable.
func (s *sessionTest) fail(method leasetest.Method) {
	s.faulty.FailAll(method, leasetest.Fault{Err: lease.ErrUnavailable})
}

// loseSession makes the session's next renewal report that it is lost.
func (s *sessionTest) loseSession() {
	s.sessions.FailNext(leasetest.RenewSession, leasetest.Fault{Err: &lease.SessionLostError{}})
}

// wantRunsOut follows l for two TTLs, in which it must expire at the store. The holder's deadline must always be a
// margin before that expiry, and s.other must stay held.
func (s *sessionTest) wantRunsOut(l *holder.Lease) {
	s.t.Helper()
	for range 20 {
		require.LessOrEqual(s.t, l.Remaining(), max(0, s.stored(l).Remaining-margin+time.Millisecond), "remaining")
		require.NoError(s.t, s.other.Check(), "the other lease")
		time.Sleep(ttl / 10)
	}
	assert.Zero(s.t, s.stored(l).Remaining, "remaining at the store after two TTLs")
}

// Attaching 1,100 leases takes two batches. From then on, each round is one request.
func TestSessionRenewsAllLeasesInOneRequest(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		acquireMany(t, s.h, lease.MaxBatchRenew+100)
		time.Sleep(ttl)
		wantRequests(t, s.h, 3*ttl, roundsInThreeTTLs)
		assert.Equal(t, 2, s.faulty.Calls(leasetest.BatchRenew), "batches")
		assert.Equal(t, 1, s.faulty.Calls(leasetest.OpenSession), "sessions")
		assert.Zero(t, s.h.Stats().Fenced, "fenced")
	})
}

// A holder that releases each lease after 400 ms needs no session, and neither does one whose user renews by hand.
func TestSessionIsNotOpenedForShortOrManualLeases(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		renewed := acquire(t, w.holder("r2", lease.NewSystemClock(), manual), "manual")
		for range 50 {
			l := acquire(t, h, testKey)
			time.Sleep(ttl / 25)
			require.NoError(t, l.Release(t.Context()))
			require.NoError(t, renewed.Renew(t.Context()))
		}
		assert.Zero(t, w.faulty.Calls(leasetest.OpenSession))
	})
}

func TestSessionIsOpenedLongBeforeFirstRenewal(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.hold("r1", lease.NewSystemClock())
		time.Sleep(ttl / 20)
		assert.Equal(t, 1, w.faulty.Calls(leasetest.OpenSession), "admission control relies on the early notice")
	})
}

// While no session can be opened, the lease must stay held through its own renewals. It is attached once that works.
func TestSessionIsOptional(t *testing.T) {
	for _, fault := range []leasetest.Fault{
		{Err: &lease.ExhaustedError{Quota: lease.QuotaSessions}},
		{DelayBefore: time.Hour},
		{LoseResponse: true},
	} {
		withLiveHarness(t, func(t *testing.T, w *harness) {
			w.faulty.FailAll(leasetest.OpenSession, fault)
			held := w.hold("r1", lease.NewSystemClock()).Context()
			time.Sleep(3 * ttl)
			assert.LessOrEqual(t, w.faulty.Calls(leasetest.OpenSession), 10, "at most one attempt per round")
			w.faulty.FailAll(leasetest.OpenSession, leasetest.Fault{})
			time.Sleep(2 * ttl)
			assert.NotZero(t, w.record().Record.Session, "session")
			require.NoError(t, context.Cause(held))
		})
	}
}

// After the last release, a prompt acquire still uses the same session. An idle holder stops renewing it, and later
// opens a new one.
func TestSessionWithoutLeasesExpires(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		first := s.stored(s.other).Record.Session
		require.NoError(t, s.other.Release(t.Context()))
		l := s.attach(testKey)
		assert.Equal(t, first, s.stored(l).Record.Session, "reused at once")
		require.NoError(t, l.Release(t.Context()))
		wantRequests(t, s.h, 2*ttl, 0)
		l = acquire(t, s.h, testKey)
		time.Sleep(oneRound)
		assert.Greater(t, s.stored(l).Record.Session, first, "session after the first round")
	})
}

// The first round after an eviction fences the lease. The next round must not release the key, because the work may not
// have stopped yet.
func TestSessionReportsEvictionWithinARound(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := s.attach(testKey)
		s.evict(l, lease.MaxTTL)
		s.gates.session.next().apply().deliver()
		assert.Contains(t, fence(l.Check()), "lease_lost")
		s.gates.session.next().apply().deliver()
		assert.NotZero(t, s.stored(l).Remaining, "the key was freed while its work may be running")
		s.wantRunsOut(l)
	})
}

// A lease is evicted, and its own renewals fail. So the holder can only find out from a "report": a response to a
// session renewal that lists the lease as detached. The store repeats the report until a later renewal acknowledges it.
// Each case loses or reorders some of these messages.
func TestSessionNeverExtendsADetachedLease(t *testing.T) {
	for name, schedule := range map[string]func(s *sessionTest, evict func()){
		"in order": func(_ *sessionTest, evict func()) { evict() },
		"report is lost": func(s *sessionTest, evict func()) {
			evict()
			s.gates.session.next().apply()
		},
		"report arrives after its repetition": func(s *sessionTest, evict func()) {
			evict()
			first := s.gates.session.next().apply()
			s.gates.session.next().apply().deliver()
			first.deliver()
		},
		"earlier result arrives after the report": func(s *sessionTest, evict func()) {
			first := s.gates.session.next().apply()
			evict()
			s.gates.session.next().apply().deliver()
			first.deliver()
		},
		"earlier request arrives after the acknowledgment": func(s *sessionTest, evict func()) {
			first := s.gates.session.next()
			evict()
			time.Sleep(ttl / 2)
			first.apply().deliver()
		},
		"result arrives after the session is lost": func(s *sessionTest, evict func()) {
			evict()
			first := s.gates.session.next().apply()
			s.loseSession()
			s.faulty.FailAll(leasetest.BatchRenew, leasetest.Fault{DelayAfter: time.Second})
			s.gates.session.next().apply().deliver()
			first.deliver()
			s.faulty.FailAll(leasetest.Renew, leasetest.Fault{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSession(t, func(_ *testing.T, s *sessionTest) {
				l := s.attach(testKey)
				s.fail(leasetest.Renew)
				schedule(s, func() { s.evict(l, lease.MaxTTL) })
				s.wantRunsOut(l)
			})
		})
	}
}

// The store attaches a lease and then evicts it, but the holder gets the two responses in the opposite order.
func TestSessionIgnoresAttachmentOvertakenByDetachment(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := acquire(t, s.h, testKey)
		attach := s.gates.renew.next().apply()
		s.fail(leasetest.Renew)
		s.evict(l, lease.MaxTTL)
		s.gates.session.next().apply().deliver()
		attach.deliver()
		s.wantRunsOut(l)
	})
}

// More leases are evicted than one response can list. The last must still run out, and the remaining lease must
// need no renewal of its own.
func TestSessionDetachesOnlyTheLeasesInItsPages(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		leases := acquireMany(t, s.h, protocol.MaxDetachedKeys+1)
		time.Sleep(ttl)
		for _, l := range leases {
			s.evict(l, lease.MaxTTL)
		}
		renewals := history(t, s.memory, s.other.Key())
		s.wantRunsOut(leases[len(leases)-1])
		assert.Equal(t, renewals, history(t, s.memory, s.other.Key()), "the other lease")
		assert.Equal(t, 1, s.h.Stats().Leases, "leases")
		wantRequests(t, s.h, 3*ttl, roundsInThreeTTLs)
	})
}

// The holder acquires a key again before it has learned that its old lease was evicted. A detachment names only the
// key. The old lease must end up lost, and the new one must stay held until it is evicted too.
func TestSessionDetachesEveryLeaseOfAKey(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		old := s.attach(testKey)
		s.evict(old, 0)
		l := s.attach(testKey)
		assert.Equal(t, "lease_lost, superseded", fence(old.Check()))
		require.NoError(t, l.Check())
		s.evict(l, lease.MaxTTL)
		s.wantRunsOut(l)
	})
}

// Forget marks a key's data as erased. It also detaches the lease, although that stays valid. Here l is forgotten
// directly at the store, and s.other through the holder. Both must be attached again, which shows in the holder's
// return to one request per round.
func TestSessionAttachesAgainAfterForget(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := s.attach(testKey)
		_, err := s.memory.Forget(t.Context(), lease.ForgetRequest{Key: testKey, Owner: "r1", Epoch: 1})
		require.NoError(t, err)
		require.NoError(t, s.other.Forget(t.Context()))
		time.Sleep(oneRound)
		assert.EqualValues(t, 1, l.ForgottenAtEpoch(), "floor")
		wantRequests(t, s.h, 3*ttl, roundsInThreeTTLs)
		assert.Zero(t, s.h.Stats().Fenced, "fenced")
	})
}

// A forget detaches the lease, so the session renewal that is in flight does not extend it. Its own renewal is slow
// here, and would come too late if it waited for the next round.
func TestForgetDuringASessionRenewalDoesNotSkipARound(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		s.faulty.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: ttl / 4})
		renewal := s.gates.session.next().apply()
		require.NoError(t, s.other.Forget(t.Context()))
		renewal.deliver()
		time.Sleep(2 * ttl)
		assert.Zero(t, s.h.Stats().Fenced, "fenced")
	})
}

// The store reports every session as lost. The lease must survive on its own renewals, without a flood of requests.
func TestSessionLossFencesNothing(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		first := s.stored(s.other).Record.Session
		s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{Err: &lease.SessionLostError{}})
		wantRequests(t, s.h, 3*ttl, 40)
		s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{})
		time.Sleep(ttl)
		wantRequests(t, s.h, 3*ttl, roundsInThreeTTLs)
		assert.Greater(t, s.stored(s.other).Record.Session, first, "session")
		assert.Zero(t, s.h.Stats().Fenced, "fenced")
	})
}

// orderedStore counts the renewals in batches that are sorted by key.
type orderedStore struct {
	lease.Store
	sorted atomic.Int64
}

func (s *orderedStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	if slices.IsSortedFunc(reqs, func(a, b lease.RenewRequest) int { return strings.Compare(a.Key, b.Key) }) {
		s.sorted.Add(int64(len(reqs)))
	}
	return s.Store.BatchRenew(ctx, reqs)
}

// After the loss of the session, all leases need a renewal at once. Their batches must be sorted by key.
func TestSessionLossRenewsInKeyOrder(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		const keys = 100
		store := &orderedStore{Store: w.faulty}
		h := newHolder(t, store, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: lease.NewSystemClock()})
		acquireMany(t, h, keys)
		time.Sleep(ttl)
		store.sorted.Store(0)
		w.faulty.FailNext(leasetest.RenewSession, leasetest.Fault{Err: &lease.SessionLostError{}})
		time.Sleep(ttl)
		assert.GreaterOrEqual(t, store.sorted.Load(), int64(keys))
	})
}

// A renewal that names the first session is delayed until the holder has a second one. It then moves the lease
// back to the first, which nobody renews. The holder must notice, and attach the lease again.
func TestSessionSurvivesALateAttachmentToItsPredecessor(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := acquire(t, s.h, testKey)
		first := s.stored(s.other).Record.Session
		late := s.gates.renew.next()
		s.loseSession()
		time.Sleep(window)
		require.Greater(t, s.stored(l).Record.Session, first)
		late.apply().deliver()
		require.Equal(t, first, s.stored(l).Record.Session)
		time.Sleep(2 * ttl)
		assert.NotZero(t, s.stored(l).Remaining, "remaining at the store")
		assert.Zero(t, s.h.Stats().Fenced, "fenced")
	})
}

// The holder has lost the permission to hold its key, and its session is gone. The lease's own renewals are then
// rejected, so it must be fenced, and expire at the store.
func TestSessionLossRevealsARevokedKey(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		s.loseSession()
		s.faulty.FailAll(leasetest.Renew, leasetest.Fault{Err: &lease.ForbiddenError{}})
		time.Sleep(ttl)
		assert.Equal(t, "lease_expired_locally, rejected", fence(s.other.Check()))
		assert.Zero(t, s.stored(s.other).Remaining, "remaining at the store")
	})
}

// The cluster has restarted from old data. The holder must give up its leases, and use a new session from then on.
func TestSessionIsDroppedAfterARollback(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		first := s.stored(s.other).Record.Session
		s.sessions.FailNext(leasetest.RenewSession, leasetest.Fault{Err: &lease.RolledBackError{}})
		s.gates.session.next().apply().deliver()
		assert.Equal(t, fmt.Sprint("lease_lost, ", lease.CauseRolledBack), fence(s.other.Check()))
		assert.NotEqual(t, first, s.stored(s.attach(testKey)).Record.Session)
	})
}

// While the session's renewals fail, its lease is fenced exactly at the deadline. The next successful one resumes it,
// without another renewal of the lease itself.
func TestSessionFencesAtItsDeadlineAndResumes(t *testing.T) {
	for cause, err := range map[string]error{"unreachable": lease.ErrUnavailable, "rejected": &lease.ForbiddenError{}} {
		withSession(t, func(t *testing.T, s *sessionTest) {
			for range 2 {
				s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{Err: err})
				held := s.other.Context()
				deadline := time.Now().Add(s.other.Remaining())
				<-held.Done()
				assert.Zero(t, time.Since(deadline), "delay of the fence")
				assert.Equal(t, "lease_expired_locally, "+cause, fence(context.Cause(held)))
				s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{})
				time.Sleep(margin / 2)
				require.NoError(t, s.other.Check())
			}
			assert.Equal(t, 1, s.faulty.Calls(leasetest.Renew), "renewals of the lease")
		})
	}
}

// AwaitHeld waits for a fenced lease to resume. It must fail once the store rejects the session's renewals outright.
func TestSessionRejectionEndsAwaitHeld(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{Err: lease.ErrUnavailable})
		<-s.other.Context().Done()
		s.sessions.FailAll(leasetest.RenewSession, leasetest.Fault{Err: &lease.ForbiddenError{}})
		ctx, cancel := context.WithTimeout(t.Context(), margin)
		defer cancel()
		wantCode(t, "await", s.other.AwaitHeld(ctx), lease.CodeFenced)
		require.NoError(t, ctx.Err())
	})
}

// The process is paused until the deadline while a successful renewal is in flight. The lease is held again
// afterward, but its context must show that it was fenced in between.
func TestSessionReportsAGapThatNobodySaw(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		held := s.other.Context()
		renewal := s.gates.session.next().apply()
		s.local.ahead.Add(int64(s.other.Remaining()))
		renewal.deliver()
		require.NoError(t, s.other.Check())
		assert.Equal(t, "lease_expired_locally, unreachable", fence(context.Cause(held)))
		assert.EqualValues(t, 1, s.h.Stats().Resumed, "resumed")
	})
}

// The hard deadline calls a hook if the work is still running halfway through the margin. It must move with each round,
// and stop moving at the eviction.
func TestSessionMovesTheHardDeadline(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		overdue := make(chan time.Time, 1)
		err := s.h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
			time.Sleep(3 * ttl)
			s.evict(l, lease.MaxTTL)
			s.fail(leasetest.Renew)
			want := time.Now().Add(l.Remaining() + margin/2)
			assert.Equal(t, want, <-overdue)
			return nil
		}, holder.WithHardDeadline(func(*holder.Lease) { overdue <- time.Now() }))
		wantCode(t, "run", err, lease.CodeFenced)
	})
}

// Every Release request fails. The session's renewals must then carry the release, or they would extend the abandoned
// lease forever.
func TestSessionFreesAKeyWhoseReleaseFailed(t *testing.T) {
	for name, giveUp := range map[string]func(t *testing.T, s *sessionTest) *holder.Lease{
		"release": func(t *testing.T, s *sessionTest) *holder.Lease {
			l := s.attach(testKey)
			require.Error(t, l.Release(t.Context()))
			s.sessions.FailNext(leasetest.RenewSession, leasetest.Fault{Err: lease.ErrUnavailable})
			return l
		},
		"during a renewal": func(t *testing.T, s *sessionTest) *holder.Lease {
			l := s.attach(testKey)
			renewal := s.gates.session.next().apply()
			require.Error(t, l.Release(t.Context()))
			renewal.deliver()
			return l
		},
		"before the attachment": func(t *testing.T, s *sessionTest) *holder.Lease {
			l := acquire(t, s.h, testKey)
			attach := s.gates.renew.next()
			require.Error(t, l.Release(t.Context()))
			attach.apply()
			return l
		},
		"run in a slot": func(t *testing.T, s *sessionTest) (ran *holder.Lease) {
			require.NoError(t, s.h.Run(t.Context(), testKey, func(_ context.Context, l *holder.Lease) error {
				ran = l
				time.Sleep(2 * ttl)
				return nil
			}, holder.WithSlots(2)))
			return ran
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSession(t, func(t *testing.T, s *sessionTest) {
				s.fail(leasetest.Release)
				s.wantRunsOut(giveUp(t, s))
			})
		})
	}
}

// An acquire is granted, but its caller gives up before the response arrives. The session must not keep that grant
// alive.
func TestSessionDoesNotKeepACanceledAcquire(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		s.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
		s.fail(leasetest.Acquire)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.h.Acquire(ctx, testKey)
		wantCode(t, "acquire", err, lease.CodeOutcomeUnknown)
		require.NotZero(t, s.record().Remaining)
		time.Sleep(ttl)
		assert.Zero(t, s.record().Remaining)
	})
}

// WithAtLeast keeps the key taken for five TTLs, even after a release. s.attach sleeps for two, which leaves three. The
// lease's own release fails, and the session's renewal that repeats it must preserve the minimum.
func TestSessionReleaseKeepsTheMinimum(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := s.attach(testKey, holder.WithAtLeast(5*ttl))
		s.fail(leasetest.Release)
		require.Error(t, l.Release(t.Context()))
		time.Sleep(3*ttl - time.Second)
		assert.NotZero(t, s.stored(l).Remaining, "before the minimum")
		time.Sleep(2 * time.Second)
		assert.Zero(t, s.stored(l).Remaining, "after the minimum")
	})
}

// Release queues behind a Forget that takes a whole round. The session's renewal in that round must not release the
// lease first, which would make the Forget fail.
func TestSessionReleaseWaitsForQueuedCalls(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		l := s.attach(testKey)
		s.faulty.FailNext(leasetest.Forget, leasetest.Fault{DelayBefore: oneRound})
		forgotten := make(chan error, 1)
		go func() { forgotten <- l.Forget(t.Context()) }()
		synctest.Wait()
		require.NoError(t, l.Release(t.Context()))
		require.NoError(t, <-forgotten)
	})
}

// Shutdown waits for work that hangs, so the session is still renewed. The batch releases of the idle leases fail, so
// that renewal must free their keys. The key of the work must stay held, and expire only after Shutdown has given up.
func TestSessionDuringShutdownKeepsOnlyRunningWork(t *testing.T) {
	withSession(t, func(t *testing.T, s *sessionTest) {
		idle := acquireMany(t, s.h, lease.MaxBatchRelease+100)
		go func() {
			_ = s.h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
				<-t.Context().Done()
				return nil
			})
		}()
		time.Sleep(2 * ttl)
		s.fail(leasetest.BatchRelease)
		s.gates.session.next().apply().deliver()
		ctx, cancel := context.WithTimeout(t.Context(), oneRound)
		defer cancel()
		require.Error(t, s.h.Shutdown(ctx))
		for _, l := range idle {
			require.LessOrEqual(t, s.stored(l).Remaining, margin, l.Key())
		}
		assert.Greater(t, s.record().Remaining, window, "the key of the work")
		time.Sleep(ttl)
		assert.Zero(t, s.record().Remaining, "the key of the work after a TTL")
	})
}
