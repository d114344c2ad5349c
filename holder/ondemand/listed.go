package ondemand

import (
	"context"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

const (
	// joinDelay lets replicas that start together see each other before they take their shares.
	joinDelay = 500 * time.Millisecond
	// A key that has been free for orphanDelay is taken regardless of shares, which may be wrong.
	orphanDelay = time.Second
	// maxExamined limits the free keys that are examined while the replica's mutex is held.
	maxExamined = 1000
)

// listedKeys keeps the keys of [Config.Keys] active. The replica's mutex guards all but keys.
type listedKeys[T any] struct {
	replica  *Replica[T]
	keys     map[string]bool
	free     map[string]freeKey   // those that may have no owner
	failed   map[string]failedKey // on this replica
	reserved int                  // by this replica
	lookups  int                  // in progress
}

type freeKey struct{ since, retryAt time.Duration }

type failedKey struct{ backoff, retryAt time.Duration }

func newListedKeys[T any](r *Replica[T]) *listedKeys[T] {
	l := &listedKeys[T]{replica: r, keys: map[string]bool{}, free: map[string]freeKey{}, failed: map[string]failedKey{}}
	for _, key := range r.config.Keys {
		l.keys[key] = true
	}
	return l
}

func (l *listedKeys[T]) has(key string) bool { return l.keys[key] }

// watch tracks the free keys until ctx ends. Without permission to watch, all count as free, and are polled.
func (l *listedKeys[T]) watch(ctx context.Context) {
	if keys := l.replica.config.Keys; len(keys) > 0 {
		group.Follower{Prefix: commonPrefix(keys), Keep: l.has, Reset: l.reset, Event: l.apply, Log: l.replica.log}.Run(ctx, l.replica.store)
	}
}

func commonPrefix(keys []string) string {
	prefix := keys[0]
	for _, key := range keys {
		for !strings.HasPrefix(key, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return strings.ToValidUTF8(prefix, "")
}

func (l *listedKeys[T]) reset(held map[string]lease.Record) {
	l.replica.mu.Lock()
	defer l.replica.mu.Unlock()
	at := l.replica.clock.Monotonic() + joinDelay
	for key := range l.keys {
		if _, ok := held[key]; ok {
			delete(l.free, key)
		} else if _, ok := l.free[key]; !ok {
			l.free[key] = freeKey{since: at, retryAt: at}
		}
	}
}

func (l *listedKeys[T]) apply(e lease.Event) {
	l.replica.mu.Lock()
	defer l.replica.mu.Unlock()
	if !e.Record.ExpiredAt(e.At) {
		delete(l.free, e.Record.Key)
		return
	}
	l.free[e.Record.Key] = freeKey{since: l.replica.clock.Monotonic()}
	wakeup.Signal(l.replica.placer.wake)
}

// failLocked doubles the delay before this replica takes a listed key again, up to a TTL.
func (l *listedKeys[T]) failLocked(key string) {
	if l.has(key) {
		backoff := max(failureInterval, min(2*l.failed[key].backoff, l.replica.config.Holder.TTL))
		l.failed[key] = failedKey{backoff, l.replica.clock.Monotonic() + backoff}
	}
}

// takeLocked starts lookups of free keys: immediately up to this replica's share, and later beyond it.
func (l *listedKeys[T]) takeLocked() {
	r, p := l.replica, l.replica.placer
	if len(l.free) == 0 {
		return
	}
	now := p.now()
	replicas := len(p.loadsLocked().peers) + 1
	examined := 0
	share := (len(l.keys) + replicas - 1) / replicas
	delay := orphanDelay
	if !p.wantsFreeKeysLocked() {
		share = 0
		if replicas > 1 {
			delay = r.config.Holder.TTL
		}
	}
	for key, f := range l.free {
		examined++
		if examined > maxExamined || l.lookups >= maxRequests {
			return
		}
		o, cached := r.cache.get(key, now)
		switch {
		case now < max(f.retryAt, l.failed[key].retryAt), cached && o.err != nil, r.reserved[key] != nil, r.lookups[key] != nil:
		case l.reserved+l.lookups < share, now >= f.since+delay:
			l.free[key] = freeKey{since: f.since, retryAt: now + failureInterval}
			r.startLookupLocked(key)
		}
	}
}
