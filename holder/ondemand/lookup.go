package ondemand

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

const (
	// A lookup continues even if all its callers give up. maxLookups and lookupTimeout keep such lookups from
	// piling up while the store is unreachable.
	maxLookups    = 10_000
	lookupTimeout = 5 * time.Second
	// pollInterval is the minimum time between lookups of a key that callers are waiting for.
	pollInterval = 50 * time.Millisecond
	// failureInterval is how long a failure is cached. Without it, every request for a key whose start hook fails
	// would acquire and release the lease again.
	failureInterval = time.Second
)

// errPending marks a temporary condition, such as a key between two owners. [Replica.Resolve] retries on it.
var errPending = errors.New("no replica is serving the key")

// placement says where a free key may start.
type placement uint8

const (
	onAnyReplica  placement = iota // on this replica or a peer
	onThisReplica                  // on this replica; see [Replica.Claim]
)

// lookup finds the owner of a key or acquires it, for all callers that are waiting. A key has at
// most one lookup at a time.
//
// It runs on its own goroutine, and takes these steps until one gives a result:
//
//	checkFree     Read the key from the store. If it has an owner, that is the result.
//	assignToPeer  If it is better for balance, have a peer start the key, and read it again.
//	reserve       Take one of this replica's MaxKeys places, if necessary from an idle key.
//	activate      Acquire the lease, and run the start hook.
//
// The result is an [activation] if the key now runs on this replica. Otherwise it is an [outcome]: the owner's
// address or an error, which is cached for a while.
type lookup[T any] struct {
	replica *Replica[T]
	key     string
	began   time.Duration // on the replica's monotonic clock
	done    chan struct{} // closed when the result is set

	// The replica's mutex guards the rest.
	//
	// A "use" keeps a key on this replica while a caller works with it. Each waiter gets one as soon as the key
	// has started, so that the key cannot be stopped again before the waiters have woken up.
	waiters    int
	where      placement
	activation *activation[T]  // the result, if the key has started on this replica
	uses       []*handover.Use // one use of the activation for each waiter
	outcome    outcome         // the result otherwise
}

// joinLookupLocked adds a waiter to the lookup of key, which it starts if necessary. The waiter must
// call [lookup.await].
func (r *Replica[T]) joinLookupLocked(key string, where placement) (*lookup[T], error) {
	if r.untilShutdown.Err() != nil {
		return nil, ErrClosed
	}
	q := r.lookups[key]
	if q == nil {
		if len(r.lookups) >= maxLookups {
			return nil, &lease.ExhaustedError{Resource: "lookups in progress", Limit: maxLookups}
		}
		// The key may be a substring of a large request, which the cache must not retain.
		q = r.startLookupLocked(strings.Clone(key))
	}

	q.waiters++
	if where == onThisReplica {
		q.where = onThisReplica
	}
	return q, nil
}

// startLookupLocked starts a lookup without waiters.
//
// A "listed" key is one of [Config.Keys], which replicas start without waiting for a caller. Lookups of those keys
// are counted, so that [listedKeys] does not start more than this replica's share of them.
func (r *Replica[T]) startLookupLocked(key string) *lookup[T] {
	q := &lookup[T]{replica: r, key: key, began: r.clock.Monotonic(), done: make(chan struct{})}
	r.lookups[key] = q
	if r.listed.has(key) {
		r.listed.lookups++
	}
	r.wg.Go(func() {
		a, o := q.run()
		q.finish(a, o)
	})
	return q
}

// await returns the result of the lookup for one waiter. If the key has started here, it does so even if ctx
// has ended, because a use was already created for this waiter.
func (q *lookup[T]) await(ctx context.Context) (*Route[T], error) {
	err := await(ctx, q.done)
	q.replica.mu.Lock()
	q.waiters--
	local := q.activation
	uses := q.uses
	index := q.waiters // three waiters get 2, 1 and 0, so each takes its own use
	q.replica.mu.Unlock()
	switch {
	case local != nil:
		return local.route(uses[index])
	case err != nil:
		return nil, fmt.Errorf("%w: waiting for the store or the start hook", errPending)
	}
	return remoteRoute[T](q.key, q.outcome)
}

// run finds the owner of the key, has a peer start it, or starts it here, in that order.
//
// An acquire alone would also reveal the owner. But before an acquire, a full replica has to make room by stopping an
// idle key, which is wasted if the key has an owner. So the key is read first. If a peer fails to start the key, the
// key is free again, and this replica tries. If the start hook fails here too, the callers get its error, which a peer
// does not report.
func (q *lookup[T]) run() (*activation[T], outcome) {
	r := q.replica
	err := q.checkFree()
	if err == nil {
		assigned := q.assignToPeer()
		if assigned {
			err = q.checkFree()
		}
	}
	if err != nil {
		return nil, q.outcomeOf(err)
	}

	if err := q.reserve(); err != nil {
		return nil, r.failureOutcome(err, pollInterval)
	}
	a, o := q.activate()
	if a == nil {
		r.mu.Lock()
		r.unreserveLocked(q.key)
		r.mu.Unlock()
	}
	return a, o
}

// checkFree returns nil if the key is free, and a [*lease.HeldError] if it has an owner.
func (q *lookup[T]) checkFree() error {
	ctx, cancel := context.WithTimeout(q.replica.untilShutdown, lookupTimeout)
	defer cancel()
	current, err := q.replica.store.Get(ctx, lease.GetRequest{Key: q.key})
	if err == nil && current.Remaining > 0 {
		return &lease.HeldError{Record: current.Record, Remaining: current.Remaining}
	}
	return err
}

// assignToPeer asks a peer to start the key if that is better for balance. It returns true when the peer has finished or
// is overdue, so the key may or may not have started. It returns false if no peer was asked, or at a shutdown.
func (q *lookup[T]) assignToPeer() bool {
	r := q.replica
	var ended <-chan struct{}
	r.mu.Lock()
	if q.mayAssignLocked() {
		ended = r.placer.assignLocked(q.key)
	}
	r.mu.Unlock()

	if ended == nil {
		return false
	}
	err := await(r.untilShutdown, ended)
	return err == nil
}

// mayAssignLocked reports whether a peer may be asked to start the key. A key of [Config.Keys] is assigned only
// if callers wait for it, because peers take those keys on their own.
func (q *lookup[T]) mayAssignLocked() bool {
	if q.where != onAnyReplica {
		return false
	}
	return q.waiters > 0 || !q.replica.listed.has(q.key)
}

// reserve counts the key toward MaxKeys. If the replica is full, it "displaces" an idle key: it stops that key,
// and waits for its release. The timeout allows for a slow stop hook, because if this lookup gave up, the next
// would displace yet another key.
func (q *lookup[T]) reserve() error {
	ctx, cancel := context.WithTimeout(q.replica.untilShutdown, max(q.replica.config.HookTimeout, lookupTimeout))
	defer cancel()
	for {
		displacedReleased, err := q.tryReserve()
		if displacedReleased == nil { // there is nothing to wait for: the key is reserved, or err says why not
			return err
		}
		if err := await(ctx, displacedReleased); err != nil {
			return fmt.Errorf("%w: the key that it displaces is still stopping", errPending)
		}
	}
}

// tryReserve reserves the key if there is capacity. Otherwise it stops the key that has been idle
// longest, and returns a channel that is closed when that key is released.
func (q *lookup[T]) tryReserve() (displacedReleased <-chan struct{}, err error) {
	r := q.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.reserved[q.key] != nil:
		return nil, fmt.Errorf("%w: this replica is still stopping or adopting it", errPending)
	case len(r.reserved) < r.config.MaxKeys:
		r.reserveLocked(q.key)
		return nil, nil
	case r.idle.Len() == 0:
		return nil, &lease.ExhaustedError{Resource: "keys in use on this replica", Limit: uint64(r.config.MaxKeys)}
	}
	a := r.idle.Remove(r.idle.Front()).(*activation[T])
	a.stopLocked(ReasonDisplaced)
	return r.reserved[a.lease.Key()], nil
}

// activate acquires and starts the reserved key. If it returns nil, the outcome says why.
func (q *lookup[T]) activate() (*activation[T], outcome) {
	ctx, cancel := context.WithTimeout(q.replica.untilShutdown, lookupTimeout)
	defer cancel()
	l, err := q.replica.holder.Acquire(ctx, q.key, q.replica.keyAttributes)
	if err != nil {
		return nil, q.outcomeOf(err)
	}
	a, err := q.replica.activate(l)
	if err != nil {
		return nil, q.replica.failureOutcome(err, failureInterval)
	}
	return a, outcome{}
}

// outcomeOf turns an error of the store into the result of the lookup.
func (q *lookup[T]) outcomeOf(err error) outcome {
	// The key has an owner. If that has a usable address, requests go there until its lease may have expired.
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		address := held.Record.Attributes[AddressAttribute]
		// Never route to this replica's own address. Such a lease belongs to a previous process, or to this one while
		// it cannot serve the key.
		if address != "" && address != q.replica.config.Address && len(address) <= maxAddressBytes {
			return outcome{
				address: address,
				owner:   held.Record.Owner,
				epoch:   held.Record.Epoch,
				expires: q.began + held.Remaining,
			}
		}
	}

	// With errPending, callers wait and retry. Use it if the store was unreachable, the owner has no usable address
	// (CodeHeld), the new lease has already ended (CodeLost), or the cluster is being restored.
	code := lease.CodeOf(err)
	temporary := code == lease.CodeHeld || code == lease.CodeLost || code == lease.CodeRestoring
	if retry.Unserved(err) || temporary {
		return q.replica.failureOutcome(fmt.Errorf("%w: %v", errPending, err), pollInterval)
	}
	return q.replica.failureOutcome(err, failureInterval)
}

// failureOutcome returns an outcome that gives callers err, without another lookup, for the time cacheFor.
func (r *Replica[T]) failureOutcome(err error, cacheFor time.Duration) outcome {
	return outcome{err: err, expires: r.clock.Monotonic() + cacheFor}
}

// finish caches the result, and passes it to the waiters.
func (q *lookup[T]) finish(a *activation[T], o outcome) {
	r := q.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	q.activation = a
	q.outcome = o
	delete(r.lookups, q.key)
	r.cache.put(q.key, o, q.began)
	if a != nil {
		q.uses = r.admitLocked(a, q.waiters) // begins to serve the key
	}
	if r.listed.has(q.key) {
		r.listed.lookups--
		wakeup.Signal(r.placer.wake) // so that listedKeys can start its next lookup
	}
	close(q.done)
}
