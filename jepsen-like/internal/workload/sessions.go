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
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// HoldMany is like [Hold], but contends for all keys with one holder, whose session outlives each
// lease. Some of its acquires are canceled and some of its releases fail. It ends with a simulated
// crash, tries to renew the expired session, and starts again.
//
// After giving up a key, it waits for the next renewal of the session and reads the key. It calls
// givenUp, possibly concurrently, with an error if the session still has the lease, or else with nil.
func HoldMany(ctx context.Context, o HoldOptions, keys []string, givenUp func(error)) error {
	random := rand.New(rand.NewPCG(o.Seed, 0x6d616e79))
	failures := make([]error, len(keys))
	for errors.Join(failures...) == nil && ctx.Err() == nil {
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
		open, stop := context.WithCancel(ctx)
		var all sync.WaitGroup
		for i, key := range keys {
			o.Key = key
			k := &sessionKey{
				HoldOptions: o,
				holder:      h,
				store:       store,
				givenUp:     givenUp,
				random:      rand.New(rand.NewPCG(random.Uint64(), 0)),
			}
			all.Go(func() { failures[i] = k.loop(open) })
		}
		sleep(ctx, around(random, 5*o.TTL))
		h.Close()
		stop()
		all.Wait()
		renewExpiredSession(ctx, o, store.renewedAfter(time.Time{}))
	}
	return errors.Join(failures...)
}

// renewExpiredSession waits for a session's TTL, and then tries to renew it. The result needs no
// check here, because it is in the log.
func renewExpiredSession(ctx context.Context, o HoldOptions, session lease.SessionID) {
	if session == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*o.TTL)
	defer cancel()
	if !sleep(ctx, o.TTL) {
		return
	}
	_, _ = o.Store.RenewSession(ctx, lease.RenewSessionRequest{Session: session, Owner: o.Name})
}

// sessionKey contends for one key of [HoldMany].
type sessionKey struct {
	HoldOptions
	holder  *holder.Holder
	store   *lossyStore
	givenUp func(error)
	random  *rand.Rand
}

func (k *sessionKey) loop(ctx context.Context) error {
	for sleep(ctx, around(k.random, k.TTL/4)) {
		if err := k.hold(ctx); err != nil {
			return err
		}
		if k.random.IntN(4) > 0 { // otherwise, the next lease may overlap a pending release
			k.inspect(ctx)
		}
	}
	return nil
}

// hold waits for the key, works with it twice, and releases it.
func (k *sessionKey) hold(ctx context.Context) error {
	await, cancel := context.WithTimeout(ctx, around(k.random, oneOf(k.random, 3*time.Millisecond, k.TTL, k.TTL)))
	defer cancel()
	l, err := k.holder.Await(await, k.Key)
	if err != nil {
		return nil // canceled, or the cluster is unavailable
	}
	t := &tenure{
		HoldOptions: k.HoldOptions,
		lease:       l,
		grant:       reporter.Grant{Key: k.Key, Epoch: l.Epoch()},
		length:      around(k.random, k.TTL),
		write:       k.TTL / 2,
	}
	err = t.work(ctx)
	t.forgets = k.random.IntN(3) == 0 // by now, it is usually attached
	err = errors.Join(err, t.work(ctx))
	t.leave()
	return err
}

// inspect reads the key after a successful session renewal that was sent after this call.
func (k *sessionKey) inspect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, k.TTL)
	defer cancel()
	since := time.Now()
	for sleep(ctx, k.TTL/10) {
		session := k.store.renewedAfter(since)
		if session == 0 {
			continue
		}
		result, err := k.Store.Get(ctx, lease.GetRequest{Key: k.Key})
		switch {
		case err != nil:
		case result.Record.Session == session:
			k.givenUp(fmt.Errorf("%s does not hold epoch %d of %q, but has extended it through session %d",
				k.Name, result.Record.Epoch, k.Key, session))
		case result.Record.Owner == k.Name:
			k.givenUp(nil)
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
	sent    time.Time
}

// errReleaseDropped is not retried, unlike [lease.ErrUnavailable].
var errReleaseDropped = errors.New("injected failure of a release")

// draw returns whether a release fails, and otherwise its Keep.
func (s *lossyStore) draw() (fails bool, keep time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(2) == 0, oneOf(s.random, 0, 0, 200*time.Millisecond, lease.MaxTTL)
}

func (s *lossyStore) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	fails, keep := s.draw()
	if fails {
		return lease.Result{}, errReleaseDropped
	}
	req.Keep = max(req.Keep, keep)
	return s.Store.Release(ctx, req)
}

func (s *lossyStore) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	sent := time.Now()
	result, err := s.Store.RenewSession(ctx, req)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && sent.After(s.sent) {
		s.session = req.Session
		s.sent = sent
	}
	return result, err
}

// renewedAfter returns the session of a successful renewal that was sent after t, or 0.
func (s *lossyStore) renewedAfter(t time.Time) lease.SessionID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.sent.After(t) {
		return 0
	}
	return s.session
}
