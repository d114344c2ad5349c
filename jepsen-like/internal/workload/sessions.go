package workload

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// noSession is not the ID of any session.
const noSession lease.SessionID = 0

// HoldMany tests that a session stops extending a lease that its holder has given up. Otherwise that key would
// stay taken for as long as the holder lives.
//
// Like [Hold], it holds leases, writes, and reports both, until ctx is done. But one holder contends for all
// keys, so its session outlives each lease. Some of its acquires are canceled, and some of its releases fail.
// After a while, the holder is closed as if it had crashed, and a new one starts.
//
// After giving up a key, it usually checks that the lease has left the session. It passes the result, an error
// or nil, to onChecked, possibly concurrently.
func HoldMany(ctx context.Context, o HoldOptions, keys []string, onChecked func(error)) error {
	random := rand.New(rand.NewPCG(o.Seed, holdManyStream))
	for ctx.Err() == nil {
		if err := holdManyOnce(ctx, random, o, keys, onChecked); err != nil {
			return err
		}
	}
	return nil
}

// holdManyOnce runs one holder for about five TTLs, and then closes it as if it had crashed.
func holdManyOnce(ctx context.Context, random *rand.Rand, o HoldOptions, keys []string, onChecked func(error)) error {
	store := &lossyStore{Store: o.Store, random: rand.New(rand.NewPCG(random.Uint64(), 0))}
	h, err := holder.New(store, holder.Config{
		Owner:  o.Name,
		TTL:    o.TTL,
		Clock:  o.Clock,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}

	running, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	failures := make([]error, len(keys))
	for i, key := range keys {
		o.Key = key
		k := &sessionKey{
			HoldOptions: o,
			holder:      h,
			store:       store,
			onChecked:   onChecked,
			random:      rand.New(rand.NewPCG(random.Uint64(), 0)),
		}
		all.Go(func() { failures[i] = k.loop(running) })
	}

	wakeup.Sleep(ctx, around(random, 5*o.TTL))
	h.Close()
	stop()
	all.Wait()

	lastSession := store.sessionRenewedAfter(time.Time{})
	renewExpiredSession(ctx, o, lastSession)
	return errors.Join(failures...)
}

// renewExpiredSession waits for a session's TTL, and then tries to renew it, which must not revive an expired
// session. It ignores the response, because the attempt is in the cluster's log, which the simulation checks.
func renewExpiredSession(ctx context.Context, o HoldOptions, session lease.SessionID) {
	if session == noSession {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*o.TTL)
	defer cancel()
	if !wakeup.Sleep(ctx, o.TTL) {
		return
	}
	_, _ = o.Store.RenewSession(ctx, lease.RenewSessionRequest{Session: session, Owner: o.Name})
}

// sessionKey contends for one key of [HoldMany].
type sessionKey struct {
	HoldOptions
	holder    *holder.Holder
	store     *lossyStore
	onChecked func(error)
	random    *rand.Rand
}

func (k *sessionKey) loop(ctx context.Context) error {
	for wakeup.Sleep(ctx, around(k.random, k.TTL/4)) {
		if err := k.hold(ctx); err != nil {
			return err
		}
		// The check takes a while. Skip it one time in four, so that the next acquire can overlap a pending
		// release.
		if k.random.IntN(4) > 0 {
			k.checkDetached(ctx)
		}
	}
	return nil
}

// hold waits for the key, works with it twice, and releases it.
func (k *sessionKey) hold(ctx context.Context) error {
	// One wait in three is so short that it may be canceled while the acquire is in flight.
	meanWait := oneOf(k.random, 3*time.Millisecond, k.TTL, k.TTL)
	awaitCtx, cancel := context.WithTimeout(ctx, around(k.random, meanWait))
	defer cancel()
	l, err := k.holder.Await(awaitCtx, k.Key)
	if err != nil {
		return nil // canceled, or the cluster is unavailable
	}
	t := &tenure{
		HoldOptions:   k.HoldOptions,
		lease:         l,
		grant:         reporter.Grant{Key: k.Key, Epoch: l.Epoch()},
		length:        around(k.random, k.TTL),
		writeInterval: k.TTL / 2,
	}

	// During the first period of work, a renewal usually attaches the lease to the session. The second
	// sometimes begins with a Forget, which detaches it.
	err = t.work(ctx)
	t.willForget = k.random.IntN(3) == 0
	err = errors.Join(err, t.work(ctx))
	t.leave()
	return err
}

// checkDetached checks a key that the holder has given up. Even if the release failed, the holder's next
// renewal of its session must drop the lease. So it waits for such a renewal, and then reads the key.
func (k *sessionKey) checkDetached(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, k.TTL)
	defer cancel()
	since := time.Now()
	for wakeup.Sleep(ctx, k.TTL/10) {
		session := k.store.sessionRenewedAfter(since)
		if session == noSession {
			continue
		}
		result, err := k.Store.Get(ctx, lease.GetRequest{Key: k.Key})
		switch {
		case err != nil: // no result
		case result.Record.Session == session:
			k.onChecked(fmt.Errorf("%s does not hold epoch %d of %q, but has extended it through session %d",
				k.Name, result.Record.Epoch, k.Key, session))
		case result.Record.Owner == k.Name: // a key with a new owner would prove nothing
			k.onChecked(nil)
		}
		return
	}
}

// lossyStore fails or delays some releases, and notes successful session renewals.
type lossyStore struct {
	lease.Store

	mu      sync.Mutex
	random  *rand.Rand
	session lease.SessionID // of the latest successful renewal
	sentAt  time.Time       // when that renewal was sent
}

// errReleaseDropped is not retried, unlike [lease.ErrUnavailable].
var errReleaseDropped = errors.New("injected failure of a release")

// drawReleaseFault decides whether a release fails, which half of them do. If it succeeds, the key stays
// taken for keepFor, or until the lease expires.
func (s *lossyStore) drawReleaseFault() (fails bool, keepFor time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(2) == 0, oneOf(s.random, 0, 0, 200*time.Millisecond, lease.MaxTTL)
}

func (s *lossyStore) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	fails, keepFor := s.drawReleaseFault()
	if fails {
		return lease.Result{}, errReleaseDropped
	}
	req.Keep = max(req.Keep, keepFor)
	return s.Store.Release(ctx, req)
}

func (s *lossyStore) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	sentAt := time.Now()
	result, err := s.Store.RenewSession(ctx, req)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && sentAt.After(s.sentAt) {
		s.session = req.Session
		s.sentAt = sentAt
	}
	return result, err
}

// sessionRenewedAfter returns the session of a successful renewal that was sent after t, or noSession.
func (s *lossyStore) sessionRenewedAfter(t time.Time) lease.SessionID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.sentAt.After(t) {
		return noSession
	}
	return s.session
}
