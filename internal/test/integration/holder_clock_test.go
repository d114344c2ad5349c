package integration_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const (
	holderTTL    = time.Hour // long, because it also limits a release's wait for earlier requests
	holderMargin = 10 * time.Minute
	holderWindow = holderTTL - holderMargin
)

// What checkFence expects of a held lease, and checkCode of a successful call.
const (
	notFenced   lease.FenceReason = ""
	noErrorCode lease.Code        = ""
)

// holderFixture has three nodes and the holders of one key, all on paused clocks. Package holder tests
// the same rules against an in-memory store.
type holderFixture struct {
	*testing.T
	cluster *cluster
	store   *leasetest.Faulty // between holders and nodes
	key     string
	clocks  []*leasetest.ManualClock
}

// Paused clocks make expiry exact to the millisecond, on the nodes and in the holders.
func TestHolderDeadlinesOnRealNodes(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*holderFixture){
		"holder fences one margin before expiry":     fencesBeforeExpiry,
		"renewal restarts the TTL at the same epoch": renewalRestartsTTL,
		"holder fences during an outage and resumes": resumesAfterAnOutage,
		"renewal after expiry fails permanently":     lossIsPermanent,
		"takeover increments the epoch":              nextOwnerHasTheNextEpoch,
		"holder with a frozen clock is rejected":     frozenHolderIsRejected,
		"release frees the key immediately":          releaseHandsOver,
		"failed release still fences the holder":     failedReleaseStops,
		"failed release is retried after the outage": failedReleaseIsRetried,
		"late grant is released":                     lateGrantIsReleased,
		"requests for one lease are serialized":      oneRequestAtATime,
		"forget requires the lease":                  onlyTheOwnerForgets,
		"invalid configuration is rejected locally":  invalidConfigIsRejected,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				c.pauseClock()
				c.startAll()
				test(&holderFixture{T: t, cluster: c, store: leasetest.NewFaulty(noDeadlineStore{c.dial(), c}), key: name})
			})
		})
	}
}

// noDeadlineStore ignores the holder's deadlines. They derive from a paused clock and can be as short
// as a millisecond, while the bubble's clock keeps running.
type noDeadlineStore struct {
	lease.Store
	cluster *cluster
}

func (p noDeadlineStore) Renew(_ context.Context, req lease.RenewRequest) (lease.Result, error) {
	return p.Store.Renew(p.cluster.within(time.Minute), req)
}

func (p noDeadlineStore) Release(_ context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return p.Store.Release(p.cluster.within(time.Minute), req)
}

// advance moves all clocks by d, starting with the holders'.
func (s *holderFixture) advance(d time.Duration) {
	s.Helper()
	for _, clock := range s.clocks {
		clock.Advance(d)
	}
	require.NoError(s, s.cluster.advance(s.Context(), d))
}

// clock returns a clock for a new holder.
func (s *holderFixture) clock() *leasetest.ManualClock {
	clock := leasetest.NewManualClock(time.Now())
	s.clocks = append(s.clocks, clock)
	return clock
}

// acquire acquires the key with a new holder.
func (s *holderFixture) acquire(owner string, clock lease.Clock) (*holder.Lease, error) {
	s.Helper()
	h, err := holder.New(s.store, holder.Config{
		Owner:   owner,
		TTL:     holderTTL,
		Margin:  holderMargin,
		Clock:   clock,
		Renewal: holder.Manual,
	})
	require.NoError(s, err)
	s.Cleanup(h.Close)
	return h.Acquire(s.cluster.within(time.Minute), s.key)
}

// mustAcquire acquires the key and checks its epoch.
func (s *holderFixture) mustAcquire(owner string, epoch uint64) *holder.Lease {
	s.Helper()
	l, err := s.acquire(owner, s.clock())
	require.NoError(s, err)
	if l.Epoch() != epoch || l.Remaining() != holderWindow {
		s.Errorf("Acquire() by %s = epoch %d for %v, want %d for %v",
			owner, l.Epoch(), l.Remaining(), epoch, holderWindow)
	}
	return l
}

// checkFence checks why l is fenced. An empty reason means that it is held.
func (s *holderFixture) checkFence(l *holder.Lease, reason lease.FenceReason) {
	s.Helper()
	s.checkFenceError(l.Check(), reason)
}

func (s *holderFixture) checkFenceError(err error, reason lease.FenceReason) {
	s.Helper()
	if reason == notFenced {
		s.checkCode(err, noErrorCode)
		return
	}
	if fence, ok := errors.AsType[*lease.FencedError](err); !ok || fence.Reason != reason {
		s.Errorf("want the fence %q, got %v", reason, err)
	}
}

// checkCode checks the code of err. An empty code means success.
func (s *holderFixture) checkCode(err error, code lease.Code) {
	s.Helper()
	if lease.CodeOf(err) != code || (code == "") != (err == nil) {
		s.Errorf("want the code %q, got %v", code, err)
	}
}

// checkRecord checks the epoch and the remaining time in the cluster.
func (s *holderFixture) checkRecord(epoch uint64, left time.Duration) lease.Record {
	s.Helper()
	result, err := s.cluster.dial().Get(s.cluster.within(time.Minute), lease.GetRequest{Key: s.key})
	require.NoError(s, err)
	if result.Record.Epoch != epoch || result.Remaining != left {
		s.Errorf("Get() = epoch %d for %v, want %d for %v", result.Record.Epoch, result.Remaining, epoch, left)
	}
	return result.Record
}

// fencesBeforeExpiry checks that the holder stops after holderWindow, while the cluster still has the margin left.
func fencesBeforeExpiry(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	s.advance(holderWindow - time.Millisecond)
	s.checkFence(l, notFenced)
	s.advance(time.Millisecond)
	s.checkFence(l, lease.ReasonExpiredLocally)
	s.checkRecord(1, holderMargin)
}

func renewalRestartsTTL(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	s.advance(3 * time.Second)
	s.checkRecord(1, holderTTL-3*time.Second)
	s.checkCode(l.Renew(s.Context()), noErrorCode)
	s.checkRecord(1, holderTTL)
	if l.Remaining() != holderWindow || l.Epoch() != 1 {
		s.Errorf("renewed lease has epoch %d for %v, want epoch 1 and a full window", l.Epoch(), l.Remaining())
	}
}

// resumesAfterAnOutage checks that a partitioned lease is fenced exactly at its deadline, and that
// a renewal 1 ms before its expiry resumes it.
func resumesAfterAnOutage(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	s.store.Partition()
	s.advance(holderWindow - time.Millisecond)
	s.checkCode(l.Renew(s.Context()), lease.CodeUnavailable)
	s.checkFence(l, notFenced)
	s.advance(time.Millisecond)
	s.checkFence(l, lease.ReasonExpiredLocally)
	s.store.Heal()
	s.advance(holderMargin - time.Millisecond)
	s.checkCode(l.Renew(s.Context()), noErrorCode)
	s.checkFence(l, notFenced)
	s.checkRecord(1, holderTTL)
}

func lossIsPermanent(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	s.advance(holderTTL)
	s.checkCode(l.Renew(s.Context()), lease.CodeLost)
	s.checkFence(l, lease.ReasonLost)
	s.checkFenceError(l.Renew(s.Context()), lease.ReasonLost)
	s.checkRecord(1, 0)
}

func nextOwnerHasTheNextEpoch(s *holderFixture) {
	former := s.mustAcquire("a", 1)
	s.advance(holderTTL - time.Millisecond)
	_, err := s.acquire("b", s.clock())
	s.checkCode(err, lease.CodeHeld)
	s.advance(time.Millisecond)
	next := s.mustAcquire("b", 2)
	s.checkFence(former, lease.ReasonExpiredLocally)
	s.checkCode(former.Renew(s.Context()), lease.CodeLost)
	s.checkFence(former, lease.ReasonLost)
	s.checkFence(next, notFenced)
	_, err = s.acquire("c", s.clock())
	if held, ok := errors.AsType[*lease.HeldError](err); !ok || held.Record.Owner != "b" || held.Record.Epoch != 2 {
		s.Errorf("third Acquire() = %v, want held by b at epoch 2", err)
	}
}

// frozenHolderIsRejected gives a holder a clock that s.advance does not move. The holder misses its deadline, and
// learns of the next owner only when it renews.
func frozenHolderIsRejected(s *holderFixture) {
	frozen, err := s.acquire("a", leasetest.NewManualClock(time.Now()))
	require.NoError(s, err)
	s.advance(holderTTL)
	s.mustAcquire("b", 2)
	s.checkFence(frozen, notFenced) // which is why the resource has to check the token
	s.checkCode(frozen.Renew(s.Context()), lease.CodeLost)
	s.checkFence(frozen, lease.ReasonLost)
}

// releaseHandsOver also checks that the former owner's second release, and its renewal, leave the next lease alone.
func releaseHandsOver(s *holderFixture) {
	former := s.mustAcquire("a", 1)
	s.checkCode(former.Release(s.Context()), noErrorCode)
	s.checkFence(former, lease.ReasonReleased)
	next := s.mustAcquire("b", 2)
	s.checkCode(former.Release(s.Context()), noErrorCode)
	s.checkFenceError(former.Renew(s.Context()), lease.ReasonReleased)
	s.checkFence(next, notFenced)
	s.checkRecord(2, holderTTL)
}

// failedReleaseStops checks that a failed release fences the lease, and leaves the key to expire. The holder retries
// the release on the bubble's clock, in batches, so those must fail too for the whole test.
func failedReleaseStops(s *holderFixture) {
	former := s.mustAcquire("a", 1)
	s.store.FailAll(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable})
	s.store.FailAll(leasetest.BatchRelease, leasetest.Fault{Err: lease.ErrUnavailable})
	s.checkCode(former.Release(s.Context()), lease.CodeUnavailable)
	s.checkFence(former, lease.ReasonReleased)
	polltest.Eventually(s, time.Minute, "the holder retries", func() bool { return s.store.Calls(leasetest.BatchRelease) > 0 })
	s.advance(holderTTL - time.Millisecond)
	_, err := s.acquire("b", s.clock())
	s.checkCode(err, lease.CodeHeld)
	s.advance(time.Millisecond)
	s.mustAcquire("b", 2)
}

// failedReleaseIsRetried never advances the clocks, so only the holder's retry can free the key.
func failedReleaseIsRetried(s *holderFixture) {
	former := s.mustAcquire("a", 1)
	s.store.Partition()
	s.checkCode(former.Release(s.Context()), lease.CodeUnavailable)
	s.checkRecord(1, holderTTL)
	s.store.Heal()
	polltest.Eventually(s, time.Minute, "the holder releases the lease", former.Ended)
	s.checkFence(former, lease.ReasonReleased)
	s.mustAcquire("b", 2)
}

// lateGrantIsReleased lets the holder's deadline pass while the grant is on its way. The holder cannot use that lease,
// and must release it, so that the next owner need not wait.
func lateGrantIsReleased(s *holderFixture) {
	slow := s.clock()
	s.store.AfterAcquire(func(lease.Result) { slow.Advance(holderWindow) })
	_, err := s.acquire("a", slow)
	s.checkCode(err, lease.CodeLost)
	s.store.AfterAcquire(nil)
	s.checkRecord(1, 0)
	s.mustAcquire("b", 2)
}

// oneRequestAtATime races renewals with a release. The store must never see two requests at once.
func oneRequestAtATime(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	const renewals = 8
	errs := make([]error, renewals)
	s.store.Hang() // keeps the first renewal in flight until the release has begun
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = l.Renew(s.Context()) })
	}
	polltest.Eventually(s, time.Minute, "a renewal is sent", func() bool { return s.store.Calls(leasetest.Renew) > 0 })
	wg.Go(func() { s.checkCode(l.Release(s.Context()), noErrorCode) })
	polltest.Eventually(s, time.Minute, "the release begins", func() bool { return !l.Held() })
	s.store.Heal()
	wg.Wait()
	succeeded := 0
	for _, err := range errs {
		if err == nil {
			succeeded++
			continue
		}
		s.checkFenceError(err, lease.ReasonReleased) // it ran after the release
	}
	if sent := s.store.Calls(leasetest.Renew); sent != succeeded || s.store.MaxInFlight() != 1 {
		s.Errorf("%d renewals sent, %d succeeded, %d in flight; want equal counts and 1 in flight",
			sent, succeeded, s.store.MaxInFlight())
	}
	s.checkRecord(1, 0)
}

// onlyTheOwnerForgets checks Forget, which declares the key's data up to the current epoch erased. It works only before
// the holder's deadline, and the next owner learns that epoch.
func onlyTheOwnerForgets(s *holderFixture) {
	l := s.mustAcquire("a", 1)
	s.checkCode(l.Forget(s.Context()), noErrorCode)
	s.advance(holderWindow)
	s.checkFenceError(l.Forget(s.Context()), lease.ReasonExpiredLocally)
	s.advance(holderMargin)
	if next := s.mustAcquire("b", 2); next.ForgottenAtEpoch() != 1 {
		s.Errorf("holder's ForgottenAtEpoch = %d, want 1", next.ForgottenAtEpoch())
	}
	if floor := s.checkRecord(2, holderTTL).ForgottenAtEpoch; floor != 1 {
		s.Errorf("record's ForgottenAtEpoch = %d, want 1", floor)
	}
}

func invalidConfigIsRejected(s *holderFixture) {
	for _, config := range []holder.Config{
		{Owner: "a", TTL: holderTTL, Margin: holderTTL},
		{Owner: "a", TTL: holderTTL, Margin: -1},
		{Owner: "a", TTL: lease.MinTTL / 2},
		{Owner: " ", TTL: holderTTL},
	} {
		_, err := holder.New(s.store, config)
		s.checkCode(err, lease.CodeInvalid)
	}
}
