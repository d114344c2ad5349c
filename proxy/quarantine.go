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

var errQuarantined = errors.New("the key is in quarantine, because an application has crashed or hung on it")

// quarantine keeps a key that crashes or hangs the application from doing so to all replicas in turn.
//
// Before the owner releases such a key, called a suspect, it acquires a separate lease as a marker.
// All replicas watch the markers, and reject the key's requests until its marker has expired. This
// only protects availability: a key has one owner even if a marker is missed.
//
// It is safe for concurrent use.
type quarantine struct {
	*Config
	store ondemand.Store

	mu    sync.RWMutex
	until map[string]time.Duration // when the quarantine of each key ends
}

// prefix returns the prefix of the markers. It is under that of the service's membership leases, so it
// needs no additional permission.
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

// watchLoop follows the markers until ctx ends. It does not log errors, because the replica's watch of
// the membership leases logs the same ones.
func (q *quarantine) watchLoop(ctx context.Context) {
	for ctx.Err() == nil {
		request := lease.WatchRequest{Prefix: q.prefix(), Sync: true, Selection: lease.HeldOnly}
		for update := range q.store.Watch(ctx, request) {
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

// record notes the state of a marker at a time of the cluster clock, and forgets the expired ones.
func (q *quarantine) record(r lease.Record, at lease.Instant) {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := q.now()
	q.until[strings.TrimPrefix(r.Key, q.prefix())] = now + r.RemainingAt(at)
	maps.DeleteFunc(q.until, func(_ string, until time.Duration) bool { return until <= now })
}

// impose quarantines the suspects. It returns when other replicas have had time to notice, so that the
// suspects can be released.
func (q *quarantine) impose(ctx context.Context, suspects []string) {
	if len(suspects) == 0 || len(suspects) > maxCallbacks { // with so many, none is likely to be at fault
		return
	}
	var calls sync.WaitGroup
	for _, key := range suspects {
		calls.Go(func() {
			err := q.acquire(ctx, key, len(suspects))
			if err != nil && lease.CodeOf(err) != lease.CodeHeld {
				q.Log.Warn("cannot quarantine the key", "key", q.Service+"/"+key, "error", err)
			}
		})
	}
	calls.Wait()
	await(ctx, time.After(quarantineNotice))
}

// acquire acquires the marker for key, unless it is already held. suspects is the number of keys that
// are being quarantined together.
func (q *quarantine) acquire(ctx context.Context, key string, suspects int) error {
	previous, err := q.store.Get(ctx, lease.GetRequest{Key: q.prefix() + key})
	if err != nil || previous.Remaining > 0 {
		return err
	}
	sincePrevious := core.Never
	if previous.Record.Epoch > 0 {
		sincePrevious = previous.Now.Sub(previous.Record.LeaseUntil)
	}
	duration := core.Quarantine(suspects, sincePrevious)
	q.Log.Warn("the application may have crashed or hung on this key, so no replica serves it for a while",
		"key", q.Service+"/"+key, "quarantine", duration)
	_, err = q.store.Acquire(ctx, lease.AcquireRequest{
		Key:       q.prefix() + key,
		Owner:     "quarantine",
		TTL:       duration,
		RequestID: rand.Text(),
	})
	return err
}

// suspects returns the keys that may have ended the instance. After a crash, those are only the ones that
// were starting: any crash interrupts requests, and their keys must be served again immediately.
func (in *instance) suspects() []string {
	var keys []string
	for t := range in.starting.Range {
		keys = append(keys, t.(*tenant).key)
	}
	if errors.Is(context.Cause(in.alive), errHung) {
		keys = append(keys, in.unanswered.keys()...)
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

// prune forgets the requests that were sent too early or too late to have caused a hang. It must be
// called at every tick.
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
