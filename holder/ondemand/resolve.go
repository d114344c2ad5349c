package ondemand

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

var errRouteNotOpen = errors.New("the route is remote or done")

// Route says where a key is served: locally if Lease is not nil, and otherwise at Address.
type Route[T any] struct {
	// Lease is the local lease. The replica releases it.
	Lease *holder.Lease
	// State belongs to the epoch of Lease. Concurrent callers share it, and must synchronize.
	State *T
	// Context ends when the caller must stop using Lease and State. It relies on a timer, so also call
	// [Route.Check], whose error is its cause. It is nil for a remote owner.
	Context context.Context
	// Address is that of the remote owner. It is never the replica's own.
	Address string
	// Owner is the name of the remote owner.
	Owner string

	// key and epoch identify the cache entry of a remote route, for [Replica.Invalidate].
	key   string
	epoch uint64

	// local and use are set only for a local route.
	local *activation[T]
	use   *keystate.Use // nil after Done; the replica's mutex guards it
}

// Done ends the use of a local key. The replica does not stop or release a key until all its routes are done. Done has
// no effect on a remote route, or if it was called before.
func (r *Route[T]) Done() {
	a := r.local
	if a == nil {
		return
	}
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	if r.use != nil {
		a.stepLocked(func(k *keystate.Key) { k.End(r.use, a.replica.clock.Monotonic()) })
		r.use = nil
	}
}

// Stream marks a local route as a use that never ends on its own, such as a WebSocket. A move of the
// key then cancels [Route.Context] without waiting for it, and balancing prefers other keys.
func (r *Route[T]) Stream() {
	a := r.local
	if a == nil {
		return
	}
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	if r.use != nil {
		a.stepLocked(func(k *keystate.Key) { k.Stream(r.use) })
	}
}

// Resolve returns the local lease of key or the address of its owner, after starting the key on some replica if it is
// free. Call [Route.Done] afterward. A local key or a cached owner costs no request to the cluster. Concurrent callers
// share one acquire and start, which continue even if ctx ends.
//
// Resolve waits while the cluster is unreachable, the local lease is fenced or stopping, or the owner
// has no usable address. It also waits if the owner is a previous process at this replica's address.
// That process may still be running, so its leases must expire first. If ctx ends, the error is
// [lease.ErrUnavailable] and the cause of ctx.
//
// Other errors are [*lease.InvalidError], [*lease.ExhaustedError] if [Config.MaxKeys] keys are in
// use or 10,000 are being resolved, [ErrClosed], rejections by the cluster, and those of [Config.Start].
func (r *Replica[T]) Resolve(ctx context.Context, key string) (*Route[T], error) {
	return r.resolve(ctx, key, onAnyReplica)
}

// Claim is like [Replica.Resolve], but starts a free key on this replica, even if other replicas have fewer keys. Use
// it for a key that this process has just created, such as a session ID.
func (r *Replica[T]) Claim(ctx context.Context, key string) (*Route[T], error) {
	return r.resolve(ctx, key, onThisReplica)
}

// resolve calls attempt() until it returns anything but errPending, which marks a temporary condition such as an
// unreachable cluster.
func (r *Replica[T]) resolve(ctx context.Context, key string, where placement) (*Route[T], error) {
	if err := protocol.ValidateKey(key); err != nil {
		return nil, fmt.Errorf("resolve: %w", err)
	}
	for retries := 0; ; retries++ {
		route, err := r.attempt(ctx, key, where)
		switch {
		case err == nil:
			return route, nil
		case !errors.Is(err, errPending):
			return nil, fmt.Errorf("resolve %q: %w", key, err)
		}
		if ctx.Err() == nil {
			waited := retry.WaitForOwner(ctx, retries)
			if waited {
				continue
			}
		}
		return nil, retry.GiveUp(ctx, fmt.Errorf("resolve %q: %w: %v", key, lease.ErrUnavailable, err), nil)
	}
}

// attempt tries once to find a route. It uses the key if it runs here, or else a cached result, or else waits for a
// lookup at the cluster.
func (r *Replica[T]) attempt(ctx context.Context, key string, where placement) (*Route[T], error) {
	r.mu.Lock()
	route := r.admitLocked(key)
	if route != nil {
		r.mu.Unlock()
		return confirm(route)
	}
	// After a shutdown, skip the cache, so that joinLookupLocked() rejects the caller.
	if cached, ok := r.cache.get(key, r.clock.Monotonic()); ok && r.untilShutdown.Err() == nil {
		r.mu.Unlock()
		return remoteRoute[T](key, cached)
	}

	// Callers for the same key share one lookup, which finds the owner or starts the key.
	shared, err := r.joinLookupLocked(key, where)
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return shared.await(ctx)
}

// remoteRoute returns the cached result of a lookup: a route to the owner, or the lookup's error.
func remoteRoute[T any](key string, cached cacheEntry) (*Route[T], error) {
	if cached.err != nil {
		return nil, cached.err
	}
	return &Route[T]{Address: cached.address, Owner: cached.owner, key: key, epoch: cached.epoch}, nil
}

// Local is like [Replica.Resolve] if this replica can serve key now, and otherwise returns false. It
// never waits or acquires. Use it for requests that another replica has forwarded, so that they
// cannot loop.
func (r *Replica[T]) Local(key string) (*Route[T], bool) {
	r.mu.Lock()
	route := r.admitLocked(key)
	r.mu.Unlock()
	if route == nil {
		return nil, false
	}
	route, err := confirm(route)
	return route, err == nil
}

// Invalidate removes a remote route from the cache. Call it if the address is unreachable or does
// not own the key, and back off before you resolve the key again.
func (r *Replica[T]) Invalidate(route *Route[T]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.invalidate(route.key, route.epoch)
}
