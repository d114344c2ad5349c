package integration_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const (
	stoodTTL    = time.Hour // a release waits for earlier requests for so long, in real time
	stoodMargin = 10 * time.Minute
	stoodWindow = stoodTTL - stoodMargin
)

// stopped is three real nodes, and holders of one key of them, whose clocks all stand still. Tests
// of package holder say the same of a store in memory; here it is the cluster that decides.
type stopped struct {
	*testing.T
	cluster *cluster
	store   *leasetest.Faulty // between holders and nodes
	key     string
	clocks  []*leasetest.ManualClock
}

// TestHoldersOfRealNodesToTheMillisecond has the end of leases come exactly when it is asked for, at
// the nodes and at the holders.
func TestHoldersOfRealNodesToTheMillisecond(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.stopClock()
	c.startAll()
	client := c.dial()
	for name, test := range map[string]func(*stopped){
		"a holder stops a margin before the nodes end its lease":     stopsBeforeTheEnd,
		"a renewal begins a new ttl under the same epoch":            renewalsBeginAnew,
		"in an outage a holder stops in time, and resumes":           resumesAfterAnOutage,
		"a renewal after the end is refused for good":                lostIsForGood,
		"the next owner has the next epoch, and the former stops":    nextOwnerHasTheNextEpoch,
		"the nodes refuse a holder whose clock has stopped":          frozenHolderIsRejected,
		"after a release the next owner begins at once":              releaseHandsOver,
		"a release that fails stops the holder, and the lease lasts": failedReleaseStops,
		"a grant that came too late is given back":                   lateGrantIsGivenBack,
		"the requests of one lease are sent one at a time":           oneRequestAtATime,
		"only who holds the lease can forget":                        onlyTheOwnerForgets,
		"what leaves no time to work is refused before it is sent":   uselessIsRejected,
	} {
		t.Run(name, func(t *testing.T) {
			test(&stopped{T: t, cluster: c, store: leasetest.NewFaulty(patient{client, c}), key: name})
		})
	}
}

// patient is a store that ignores the deadlines of a holder. They come from what is left on a clock
// that stands still, as little as a millisecond, while the nodes answer in real time.
type patient struct {
	lease.Store
	cluster *cluster
}

func (p patient) Renew(_ context.Context, req lease.RenewRequest) (lease.Result, error) {
	return p.Store.Renew(p.cluster.within(time.Minute), req)
}

func (p patient) Release(_ context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return p.Store.Release(p.cluster.within(time.Minute), req)
}

// advance has d pass: for the holders first, as in reality.
func (s *stopped) advance(d time.Duration) {
	s.Helper()
	for _, clock := range s.clocks {
		clock.Advance(d)
	}
	if err := s.cluster.advance(s.Context(), d); err != nil {
		s.Fatal(err)
	}
}

// clock returns the clock of another process.
func (s *stopped) clock() *leasetest.ManualClock {
	clock := leasetest.NewManualClock(time.Now())
	s.clocks = append(s.clocks, clock)
	return clock
}

// acquire has another process acquire the key.
func (s *stopped) acquire(owner string, clock lease.Clock) (*holder.Lease, error) {
	s.Helper()
	h, err := holder.New(s.store, holder.Config{Owner: owner, TTL: stoodTTL, Margin: stoodMargin, Clock: clock, Renewal: holder.Manual})
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(h.Close)
	return h.Acquire(s.cluster.within(time.Minute), s.key)
}

// holds expects the grant of an epoch.
func (s *stopped) holds(owner string, epoch uint64) *holder.Lease {
	s.Helper()
	l, err := s.acquire(owner, s.clock())
	if err != nil {
		s.Fatal(err)
	}
	if l.Epoch() != epoch || l.Remaining() != stoodWindow {
		s.Errorf("%s has epoch %d for %v", owner, l.Epoch(), l.Remaining())
	}
	return l
}

// fenced expects why a lease is not held; "" if it is.
func (s *stopped) fenced(l *holder.Lease, reason lease.FenceReason) {
	s.Helper()
	s.fencedBy(l.Check(), reason)
}

func (s *stopped) fencedBy(err error, reason lease.FenceReason) {
	s.Helper()
	fence, _ := errors.AsType[*lease.FencedError](err)
	if (reason == "") != (err == nil) || (fence != nil && fence.Reason != reason) {
		s.Errorf("want the fence %q, got %v", reason, err)
	}
}

// fails expects an error of a code; "" for none.
func (s *stopped) fails(err error, code lease.Code) {
	s.Helper()
	if lease.CodeOf(err) != code || (code == "") != (err == nil) {
		s.Errorf("want the code %q, got %v", code, err)
	}
}

// nodesHave expects what is left of the lease at the nodes.
func (s *stopped) nodesHave(epoch uint64, left time.Duration) lease.Record {
	s.Helper()
	result, err := s.cluster.dial().Get(s.cluster.within(time.Minute), lease.GetRequest{Key: s.key})
	if err != nil {
		s.Fatal(err)
	}
	if result.Record.Epoch != epoch || result.Remaining != left {
		s.Errorf("the nodes have epoch %d for %v, not %d for %v", result.Record.Epoch, result.Remaining, epoch, left)
	}
	return result.Record
}

func stopsBeforeTheEnd(s *stopped) {
	l := s.holds("a", 1)
	s.advance(stoodWindow - time.Millisecond)
	s.fenced(l, "")
	s.advance(time.Millisecond)
	s.fenced(l, lease.ReasonExpiredLocally)
	s.nodesHave(1, stoodMargin)
}

func renewalsBeginAnew(s *stopped) {
	l := s.holds("a", 1)
	s.advance(3 * time.Second)
	s.nodesHave(1, stoodTTL-3*time.Second)
	s.fails(l.Renew(s.Context()), "")
	s.nodesHave(1, stoodTTL)
	if l.Remaining() != stoodWindow || l.Epoch() != 1 {
		s.Errorf("epoch %d for %v", l.Epoch(), l.Remaining())
	}
}

func resumesAfterAnOutage(s *stopped) {
	l := s.holds("a", 1)
	s.store.Partition()
	s.advance(stoodWindow - time.Millisecond)
	s.fails(l.Renew(s.Context()), lease.CodeUnavailable)
	s.fenced(l, "")
	s.advance(time.Millisecond)
	s.fenced(l, lease.ReasonExpiredLocally)
	s.store.Heal()
	s.advance(stoodMargin - time.Millisecond)
	s.fails(l.Renew(s.Context()), "")
	s.fenced(l, "")
	s.nodesHave(1, stoodTTL)
}

func lostIsForGood(s *stopped) {
	l := s.holds("a", 1)
	s.advance(stoodTTL)
	s.fails(l.Renew(s.Context()), lease.CodeLost)
	s.fenced(l, lease.ReasonLost)
	s.fencedBy(l.Renew(s.Context()), lease.ReasonLost)
	s.nodesHave(1, 0)
}

func nextOwnerHasTheNextEpoch(s *stopped) {
	former := s.holds("a", 1)
	s.advance(stoodTTL - time.Millisecond)
	_, err := s.acquire("b", s.clock())
	s.fails(err, lease.CodeHeld)
	s.advance(time.Millisecond)
	next := s.holds("b", 2)
	s.fenced(former, lease.ReasonExpiredLocally)
	s.fails(former.Renew(s.Context()), lease.CodeLost)
	s.fenced(former, lease.ReasonLost)
	s.fenced(next, "")
	_, err = s.acquire("c", s.clock())
	if held, ok := errors.AsType[*lease.HeldError](err); !ok || held.Record.Owner != "b" || held.Record.Epoch != 2 {
		s.Errorf("a third: %v", err)
	}
}

func frozenHolderIsRejected(s *stopped) {
	frozen, err := s.acquire("a", leasetest.NewManualClock(time.Now()))
	if err != nil {
		s.Fatal(err)
	}
	s.advance(stoodTTL)
	s.holds("b", 2)
	s.fenced(frozen, "") // which is why the resource has to check the token
	s.fails(frozen.Renew(s.Context()), lease.CodeLost)
	s.fenced(frozen, lease.ReasonLost)
}

func releaseHandsOver(s *stopped) {
	former := s.holds("a", 1)
	s.fails(former.Release(s.Context()), "")
	s.fenced(former, lease.ReasonReleased)
	next := s.holds("b", 2)
	s.fails(former.Release(s.Context()), "")
	s.fencedBy(former.Renew(s.Context()), lease.ReasonReleased)
	s.fenced(next, "")
	s.nodesHave(2, stoodTTL)
}

func failedReleaseStops(s *stopped) {
	former := s.holds("a", 1)
	s.store.Partition()
	s.fails(former.Release(s.Context()), lease.CodeUnavailable)
	s.fenced(former, lease.ReasonReleased)
	s.store.Heal()
	s.advance(stoodTTL - time.Millisecond)
	_, err := s.acquire("b", s.clock())
	s.fails(err, lease.CodeHeld)
	s.advance(time.Millisecond)
	s.holds("b", 2)
}

func lateGrantIsGivenBack(s *stopped) {
	slow := s.clock()
	s.store.AfterAcquire(func(lease.Result) { slow.Advance(stoodWindow) })
	_, err := s.acquire("a", slow)
	s.fails(err, lease.CodeLost)
	s.store.AfterAcquire(nil)
	s.nodesHave(1, 0)
	s.holds("b", 2)
}

func oneRequestAtATime(s *stopped) {
	l := s.holds("a", 1)
	const renewals = 8
	errs := make([]error, renewals)
	var asked sync.WaitGroup
	for i := range errs {
		asked.Go(func() { errs[i] = l.Renew(s.Context()) })
	}
	asked.Go(func() { s.fails(l.Release(s.Context()), "") })
	asked.Wait()
	answered := 0
	for _, err := range errs {
		if err == nil {
			answered++
			continue
		}
		s.fencedBy(err, lease.ReasonReleased) // it was asked after the release
	}
	if sent := s.store.Calls(leasetest.Renew); sent != answered || s.store.MaxInFlight() != 1 {
		s.Errorf("%d renewals were sent and %d succeeded, with %d requests at once", sent, answered, s.store.MaxInFlight())
	}
	s.nodesHave(1, 0)
}

func onlyTheOwnerForgets(s *stopped) {
	l := s.holds("a", 1)
	s.fails(l.Forget(s.Context()), "")
	s.advance(stoodWindow)
	s.fencedBy(l.Forget(s.Context()), lease.ReasonExpiredLocally)
	s.advance(stoodMargin)
	if next := s.holds("b", 2); next.ForgottenAtEpoch() != 1 {
		s.Errorf("the next owner has the floor %d", next.ForgottenAtEpoch())
	}
	if floor := s.nodesHave(2, stoodTTL).ForgottenAtEpoch; floor != 1 {
		s.Errorf("the nodes have the floor %d", floor)
	}
}

func uselessIsRejected(s *stopped) {
	for _, config := range []holder.Config{
		{Owner: "a", TTL: stoodTTL, Margin: stoodTTL},
		{Owner: "a", TTL: stoodTTL, Margin: -1},
		{Owner: "a", TTL: lease.MinTTL / 2},
		{Owner: " ", TTL: stoodTTL},
	} {
		_, err := holder.New(s.store, config)
		s.fails(err, lease.CodeInvalid)
	}
	s.nodesHave(0, 0)
}
