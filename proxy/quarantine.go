package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// quarantineNotice is how long other replicas have to see a quarantine before its key is released.
const quarantineNotice = 100 * time.Millisecond

// maxSuspects is the most keys that are quarantined together. If there are more, none is quarantined, because any one
// of them is unlikely to be at fault. At most maxCallbacks keys start at once, so a crash never has too many suspects.
const maxSuspects = maxCallbacks

var errQuarantined = errors.New("the key is in quarantine, because an application has crashed or hung on it")

// quarantine keeps a key that crashes or hangs the application from doing so to all replicas in turn.
//
// Suppose that the application crashes while it starts the key "acme" of the service "notes", which makes that key a
// suspect. Before the owner releases it, the owner acquires the lease replicas/notes/quarantine/acme. All
// replicas watch such leases, and reject the requests for "acme" until this one has expired.
//
// This only protects availability: a key has one owner even if a quarantine is missed.
//
// It is safe for concurrent use.
type quarantine struct {
	*Config
	cluster ondemand.Store

	mu    sync.RWMutex
	until map[string]time.Duration // when the quarantine of each key ends
}

// prefix returns the prefix of the quarantines. Replicas already hold leases under replicas/SERVICE/ to announce
// themselves to each other, so these need no additional permission.
func (q *quarantine) prefix() string { return ondemand.MemberPrefix + q.Service + "/quarantine/" }

// check returns errQuarantined if key is in quarantine.
func (q *quarantine) check(key string) error {
	q.mu.RLock()
	defer q.mu.RUnlock()
	if until, ok := q.until[key]; ok && q.now() < until {
		return errQuarantined
	}
	return nil
}

// watchLoop follows the quarantines until ctx ends, and restarts a failed watch after a second. It does not log errors,
// because package ondemand watches the enclosing prefix, and logs the same ones.
func (q *quarantine) watchLoop(ctx context.Context) {
	for ctx.Err() == nil {
		request := lease.WatchRequest{Prefix: q.prefix(), Sync: true, Selection: lease.HeldOnly}
		for update := range q.cluster.Watch(ctx, request) {
			for _, r := range update.Records {
				q.record(r, update.Now)
			}
			for _, e := range update.Events {
				q.record(e.Record, e.At)
			}
		}
		await(ctx, time.After(time.Second))
	}
}

// record notes when a quarantine expires, and forgets those that have expired. r is its lease as of
// clusterTime. Its remaining time is converted to this process's monotonic clock.
func (q *quarantine) record(r lease.Record, clusterTime lease.Instant) {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := q.now()
	q.until[strings.TrimPrefix(r.Key, q.prefix())] = now + r.RemainingAt(clusterTime)
	maps.DeleteFunc(q.until, func(_ string, until time.Duration) bool { return until <= now })
}

// impose quarantines the suspects. It returns when other replicas have had time to notice, so that the
// suspects can be released.
func (q *quarantine) impose(ctx context.Context, suspects []string) {
	if len(suspects) == 0 || len(suspects) > maxSuspects {
		return
	}
	var calls sync.WaitGroup
	for _, key := range suspects {
		calls.Go(func() {
			err := q.acquire(ctx, key, len(suspects))
			if err != nil && lease.CodeOf(err) != lease.CodeHeld {
				q.Log.Warn("cannot quarantine the key", "key", q.leaseKey(key), "error", err)
			}
		})
	}
	calls.Wait()
	await(ctx, time.After(quarantineNotice))
}

// acquire puts key in quarantine, unless it already is. suspects is the number of keys that
// are being quarantined together.
func (q *quarantine) acquire(ctx context.Context, key string, suspects int) error {
	previous, err := q.cluster.Get(ctx, lease.GetRequest{Key: q.prefix() + key})
	if err != nil {
		return err
	}
	if previous.Remaining > 0 { // the key is already in quarantine
		return nil
	}

	// A key that was in quarantine recently gets a longer one. Epoch 0 means that it has never had one.
	sincePrevious := core.Never
	if previous.Record.Epoch > 0 {
		sincePrevious = previous.Now.Sub(previous.Record.LeaseUntil)
	}
	duration := core.Quarantine(suspects, sincePrevious)
	q.Log.Warn("the application may have crashed or hung on this key, so no replica serves it for a while",
		"key", q.leaseKey(key), "quarantine", duration)
	_, err = q.cluster.Acquire(ctx, lease.AcquireRequest{
		Key:       q.prefix() + key,
		Owner:     "quarantine",
		TTL:       duration,
		RequestID: rand.Text(),
	})
	return err
}

// suspects returns the keys that may have crashed or hung the instance: those that it was starting in a
// --callback request and, after a hang, those with an unanswered request.
//
// After a crash, unanswered requests do not count. Every crash interrupts the requests of innocent keys, which must
// be served again immediately.
func (inst *instance) suspects() []string {
	var keys []string
	for t := range inst.starting.Range {
		keys = append(keys, t.(*tenant).key)
	}
	if errors.Is(context.Cause(inst.alive), errHung) {
		keys = append(keys, inst.unanswered.keys()...)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// unanswered tracks the requests that have no response, and were sent at about the time when the
// application last responded. If it has hung, their keys are the suspects. A request stays here even
// if its client gives up. The zero value is ready, and safe for concurrent use.
type unanswered struct {
	mu       sync.Mutex
	requests map[*exchange]sentRequest
}

type sentRequest struct {
	key string
	at  time.Duration
}

func (u *unanswered) add(e *exchange, r sentRequest) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.requests == nil {
		u.requests = map[*exchange]sentRequest{}
	}
	u.requests[e] = r
}

func (u *unanswered) remove(e *exchange) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.requests, e)
}

// prune forgets the requests that were sent too early to have caused a hang (the application kept responding
// afterwards) or too late (it was already silent). Call it at every tick of c, which detects the hangs.
func (u *unanswered) prune(c core.Core) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.requests, func(_ *exchange, r sentRequest) bool { return !c.PrecedesSilence(r.at) })
}

func (u *unanswered) keys() (keys []string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, r := range u.requests {
		keys = append(keys, r.key)
	}
	return keys
}
