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

// listedKeys keeps the listed keys running. It watches the cluster for those that are free, and takes this replica's
// share of them with a [lookup], as for a request.
//
// For example, with 10 keys and 3 replicas, the share is 4. A replica that has fewer than 4 takes a free key
// immediately. A replica that already has 4 leaves the key to its peers, and takes it only if it is
// still free after orphanDelay. Start reading at [listedKeys.takeLocked].
//
// The replica's mutex guards all fields but keys, which is constant.
type listedKeys[T any] struct {
	replica *Replica[T]
	keys    map[string]bool
	free    map[string]freeKey
	failed  map[string]failedKey

	unserved unservedKeys[T] // warns of the keys that do not run in this service

	reservedCount int // how many listed keys are starting, running or stopping on this replica
	lookupCount   int // how many listed keys have a lookup in progress
}

// freeKey is a listed key that may have no owner. Times are on the replica's monotonic clock.
type freeKey struct {
	// availableAt is when the key became free. For a key that was free when the watch started, it is joinDelay after
	// that start.
	availableAt time.Duration
	// nextLookupAt is the earliest time at which this replica tries to take the key.
	nextLookupAt time.Duration
}

// failedKey is a listed key for which one of the application's hooks has failed on this replica.
type failedKey struct {
	backoff time.Duration // the latest delay
	retryAt time.Duration // the end of that delay
}

func newListedKeys[T any](r *Replica[T]) *listedKeys[T] {
	l := &listedKeys[T]{replica: r, keys: map[string]bool{}, free: map[string]freeKey{}, failed: map[string]failedKey{}}
	l.unserved = newUnservedKeys(r)
	for _, key := range r.config.Keys {
		l.keys[key] = true
	}
	return l
}

func (l *listedKeys[T]) has(key string) bool { return l.keys[key] }

// only returns the listed key if there is exactly one, and otherwise "".
func (l *listedKeys[T]) only() string {
	if len(l.keys) != 1 {
		return ""
	}
	return l.replica.config.Keys[0]
}

// The replica calls the next four methods for every key, listed or not, to keep reservedCount and lookupCount current.
// A key is "reserved" while it is starting, running or stopping here.

func (l *listedKeys[T]) keyReservedLocked(key string) {
	if l.has(key) {
		l.reservedCount++
	}
}

func (l *listedKeys[T]) keyUnreservedLocked(key string) {
	if l.has(key) {
		l.reservedCount--
	}
}

func (l *listedKeys[T]) lookupStartedLocked(key string) {
	if l.has(key) {
		l.lookupCount++
	}
}

func (l *listedKeys[T]) lookupEndedLocked(key string) {
	if l.has(key) {
		l.lookupCount--
		wakeup.Signal(l.replica.placer.wake) // so that takeLocked can start another lookup
	}
}

// watch keeps l.free up to date until ctx ends. If the replica has no permission to watch the cluster, all listed
// keys count as free, so takeLocked polls them.
func (l *listedKeys[T]) watch(ctx context.Context) {
	keys := l.replica.config.Keys
	if len(keys) == 0 {
		return
	}
	follower := group.Follower{
		Prefix: commonPrefix(keys),
		Keep:   l.has,
		Reset:  l.reset,
		Event:  l.apply,
		Log:    l.replica.log,
	}
	follower.Run(ctx, l.replica.store)
}

// commonPrefix returns the longest prefix of all keys that does not end in the middle of a character.
func commonPrefix(keys []string) string {
	prefix := keys[0]
	for _, key := range keys {
		for !strings.HasPrefix(key, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return strings.ToValidUTF8(prefix, "")
}

// reset marks all listed keys as free, except those in held. The watch calls it whenever it starts.
func (l *listedKeys[T]) reset(held map[string]lease.Record) {
	l.replica.mu.Lock()
	defer l.replica.mu.Unlock()
	afterJoin := l.replica.clock.Monotonic() + joinDelay
	for key := range l.keys {
		if record, ok := held[key]; ok {
			l.unserved.heldLocked(record)
			delete(l.free, key)
		} else if _, ok := l.free[key]; !ok {
			l.unserved.freedLocked(key)
			l.free[key] = freeKey{availableAt: afterJoin, nextLookupAt: afterJoin}
		}
	}
}

// apply records that a listed key was taken or has become free.
func (l *listedKeys[T]) apply(e lease.Event) {
	l.replica.mu.Lock()
	defer l.replica.mu.Unlock()
	// A lease that is still valid at the time of the event means that the key has an owner.
	if !e.Record.ExpiredAt(e.At) {
		l.unserved.heldLocked(e.Record)
		delete(l.free, e.Record.Key)
		return
	}
	l.unserved.freedLocked(e.Record.Key)
	l.free[e.Record.Key] = freeKey{availableAt: l.replica.clock.Monotonic()}
	wakeup.Signal(l.replica.placer.wake)
}

// failLocked records that a hook of key has failed. If the key is listed, this replica waits before it takes the
// key again: first for failureInterval (1 s), and then twice as long each time, up to a TTL.
func (l *listedKeys[T]) failLocked(key string) {
	if l.has(key) {
		backoff := max(failureInterval, min(2*l.failed[key].backoff, l.replica.config.Holder.TTL))
		l.failed[key] = failedKey{backoff: backoff, retryAt: l.replica.clock.Monotonic() + backoff}
	}
}

// succeedLocked forgets the failures of key.
func (l *listedKeys[T]) succeedLocked(key string) { delete(l.failed, key) }

// takeLocked starts a lookup for each free key that this replica should take: while the replica has less than its
// share, or if the key has been free for so long that no peer seems to take it.
//
// The [placer], which spreads keys over the replicas, calls it at every tick, and when its wake channel is signaled.
func (l *listedKeys[T]) takeLocked() {
	if len(l.free) == 0 {
		return
	}
	now := l.replica.clock.Monotonic()
	share, waitForPeers := l.shareLocked()

	examined := 0
	for key, free := range l.free {
		examined++
		if examined > maxExamined || l.lookupCount >= maxKeyOperations {
			return
		}
		if l.isBackingOffLocked(key, now) || l.isInProgressLocked(key) {
			continue
		}
		belowShare := l.reservedCount+l.lookupCount < share
		orphaned := now >= free.availableAt+waitForPeers
		if belowShare || orphaned {
			// The key stays in l.free until the watch reports an owner, so delay the next attempt.
			l.free[key] = freeKey{availableAt: free.availableAt, nextLookupAt: now + failureInterval}
			l.replica.startLookupLocked(key)
		}
	}
}

// shareLocked returns how many listed keys this replica should have, and how long it leaves any further
// key to its peers.
func (l *listedKeys[T]) shareLocked() (share int, waitForPeers time.Duration) {
	p := l.replica.placer
	replicas := len(p.loadsLocked().peers) + 1
	switch {
	case p.wantsFreeKeysLocked():
		return (len(l.keys) + replicas - 1) / replicas, orphanDelay // rounded up
	case replicas > 1:
		// This replica accepts no keys, or its latest starts have failed. Its peers get a long head start.
		return 0, l.replica.config.Holder.TTL
	default: // this replica would rather take no keys, but it has no peers
		return 0, orphanDelay
	}
}

// isBackingOffLocked reports whether it is too early for another attempt at key.
func (l *listedKeys[T]) isBackingOffLocked(key string, now time.Duration) bool {
	switch {
	case now < l.free[key].nextLookupAt: // takeLocked has just tried it
		return true
	case now < l.failed[key].retryAt: // its hook has failed
		return true
	}
	// The cache has the result of the key's latest lookup, which a request may have started.
	latest, cached := l.replica.cache.get(key, now)
	return cached && latest.err != nil
}

// isInProgressLocked reports whether this replica already has key, or is looking it up.
func (l *listedKeys[T]) isInProgressLocked(key string) bool {
	return l.replica.keys.has(key) || l.replica.lookups[key] != nil
}
