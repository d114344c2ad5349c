package ondemand

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

var (
	// ErrClosed is the error of [Replica.Resolve] after [Replica.Shutdown].
	ErrClosed = errors.New("the replica is shut down")
	// ErrRefused marks an error of [Config.Start] that every replica would return, as for an unknown
	// tenant. It is not logged, and the replica keeps attracting keys.
	ErrRefused = errors.New("the key is refused")
	// ErrStopping is the cause of [Route.Context], and of the context of [Config.Work], when the key moves or stops.
	ErrStopping = errors.New("the replica is giving up the key")
)

const (
	// maxKeyOperations limits how many keys a replica acquires, starts, stops or releases at once when it moves
	// many.
	maxKeyOperations = 64
	// releaseTimeout limits the wait for a release after a key has stopped.
	releaseTimeout = 3 * time.Second
	// slowCaller is when a caller that ignores its cancellation is logged.
	slowCaller = 5 * time.Second
)

// Replica owns keys on demand, and keeps a T and a goroutine for each. It is safe for concurrent use.
type Replica[T any] struct {
	config        Config[T]
	store         Store
	holder        *holder.Holder
	token         supervisorToken      // see [SupervisorVariable]
	keyAttributes holder.AcquireOption // sets the attributes of the replica's keys
	log           logqueue.Logger
	clock         lease.Clock // for idle keys, placement and the cache; exclusion does not depend on it

	untilShutdown context.Context // canceled under mu
	markShutDown  context.CancelFunc
	untilDrain    context.Context // canceled under mu
	markDraining  context.CancelFunc
	releaseSlots  chan struct{}  // a semaphore that limits concurrent releases
	wg            sync.WaitGroup // the goroutines that each work on one key
	placing       sync.WaitGroup // the three background loops that New starts
	stopPlacing   context.CancelFunc

	mu      sync.Mutex
	lookups map[string]*lookup[T]     // the keys whose owner is being found, or that are being acquired
	active  map[string]*activation[T] // the keys that have started here, and are not yet released
	idle    list.List                 // the activations without callers, longest idle first
	// reserved has the keys that count toward MaxKeys. A key is added before its acquire. After its release, it is
	// removed, and its channel is closed. Invariant: a key has at most one acquire or activation at a time.
	reserved map[string]chan struct{}
	stopping int // active keys that admit no more callers
	mode     Mode
	drain    drainPlan[T]
	moves    map[Reason]uint64 // see [Metrics.Moves]
	placer   *placer[T]        // exchanges keys with peers
	listed   *listedKeys[T]    // keeps Config.Keys active
	cache    cache             // the owners of other keys, and recent errors
}

// New returns a replica, which joins its service in the background. Hooks can run from then on. store
// needs permission to read and hold the keys, and the prefix of [Config.Service]. If config is invalid,
// the error joins a [*lease.InvalidError] for each problem. Call [Replica.Shutdown] when you are done.
func New[T any](store Store, config Config[T]) (*Replica[T], error) {
	token, supervisorErr := connectSupervisor()
	if err := config.validate(token); err != nil {
		return nil, fmt.Errorf("new replica: %w", err)
	}
	config = config.withDefaults()
	log := logqueue.New(config.Holder.Logger) // closing the holder flushes it
	config.Holder.Logger = log.Logger
	h, err := holder.New(store, config.Holder)
	if err != nil {
		return nil, fmt.Errorf("new replica: %w", err)
	}

	if supervisorErr != nil {
		log.Warn("cannot reach the supervisor; after a crash, the keys must expire", "error", supervisorErr)
	}
	r := &Replica[T]{
		config:        config,
		store:         store,
		holder:        h,
		token:         token,
		log:           log,
		clock:         lease.NewSystemClock(),
		keyAttributes: holder.WithAttributes(token.mark(config.Holder.Attributes)),
		releaseSlots:  make(chan struct{}, maxKeyOperations),
		reserved:      map[string]chan struct{}{},
		moves:         newMoves(),
		lookups:       map[string]*lookup[T]{},
		active:        map[string]*activation[T]{},
		cache:         newCache(),
	}
	r.untilShutdown, r.markShutDown = context.WithCancel(context.Background())
	r.untilDrain, r.markDraining = context.WithCancel(r.untilShutdown)
	r.placer = newPlacer(r)
	r.listed = newListedKeys(r)
	ctx, cancel := context.WithCancel(context.Background())
	r.stopPlacing = cancel
	r.placing.Go(func() { r.placer.group.Run(ctx) })
	r.placing.Go(func() { r.placer.run(ctx) })
	r.placing.Go(func() { r.listed.watch(r.untilDrain) })
	return r, nil
}

// SetProbe sets a function that checks whether this replica can reach another. Package httproute calls
// it. Each replica is probed at least every second, concurrently, with a timeout of 7 s, and gets keys from this
// one only after a success. A replica that no other can reach gives its keys away.
func (r *Replica[T]) SetProbe(probe func(ctx context.Context, address string) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.placer.probe = probe
}

// IsPeer reports whether another replica of the service is at address. One that has lost its host
// remains a peer for up to a TTL. It does not contact the store.
func (r *Replica[T]) IsPeer(address string) bool {
	return slices.ContainsFunc(r.placer.group.Members(), func(m group.Member) bool { return m.Address == address })
}

// Address returns [Config.Address].
func (r *Replica[T]) Address() string { return r.config.Address }

// Holder returns the replica's holder, for its metrics or for other keys. Closing it ends every key
// immediately, and the replica can then only resolve the keys of others.
func (r *Replica[T]) Holder() *holder.Holder { return r.holder }

// Route says where a key is served: locally if Lease is not nil, and otherwise at Address.
type Route[T any] struct {
	// Lease is the local lease. The replica releases it.
	Lease *holder.Lease
	// State belongs to the epoch of Lease. Concurrent callers share it, and must synchronize.
	State *T
	// Context ends when the caller must stop using Lease and State. Its cause is a
	// [*lease.FencedError] or [ErrStopping]. It is nil for a remote owner.
	Context context.Context
	// Address is that of the remote owner. It is never the replica's own.
	Address string
	// Owner is the name of the remote owner.
	Owner string

	// A remote route has these, for [Replica.Invalidate].
	key   string
	epoch uint64

	// A local route has these. use is this caller's entry among those that the key must wait for.
	local *activation[T]
	use   *handover.Use // nil after Done; the replica's mutex guards it
}

// Done ends the use of a local key, which is not stopped or released before. It has no effect on a
// remote route, or if it was called before.
func (r *Route[T]) Done() {
	a := r.local
	if a == nil {
		return
	}
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	if r.use != nil {
		a.usage.End(r.use, a.replica.clock.Monotonic())
		r.use = nil
		a.usageChangedLocked()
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
		a.usage.Stream(r.use)
		a.usageChangedLocked()
	}
}

// Resolve returns the local lease of key or the address of its owner, after placing it if it is free.
// Call [Route.Done] afterward. A local key or a cached owner costs no request to the store.
// Concurrent callers share one acquire and start, which continue even if ctx ends.
//
// Resolve waits while the store is unreachable, the local lease is fenced or stopping, or the owner
// has no usable address. That includes a previous process at this address: it may still be running,
// so its leases must expire. If ctx ends, the error is [lease.ErrUnavailable] and the cause of ctx.
//
// Other errors are [*lease.InvalidError], [*lease.ExhaustedError] if [Config.MaxKeys] keys are in
// use or 10,000 are being resolved, [ErrClosed], rejections by the store, and those of [Config.Start].
func (r *Replica[T]) Resolve(ctx context.Context, key string) (*Route[T], error) {
	return r.resolve(ctx, key, anywhere)
}

// Claim is like [Replica.Resolve], but starts a free key on this replica, whatever its share. Use it for
// a key that this process has just created, such as a session ID.
func (r *Replica[T]) Claim(ctx context.Context, key string) (*Route[T], error) {
	return r.resolve(ctx, key, here)
}

// resolve repeats attempt for as long as it returns errPending, which marks the conditions that Resolve waits out.
func (r *Replica[T]) resolve(ctx context.Context, key string, where placement) (*Route[T], error) {
	if err := lease.ValidateKey(key); err != nil {
		return nil, fmt.Errorf("resolve: %w", err)
	}
	for n := 0; ; n++ {
		route, err := r.attempt(ctx, key, where)
		switch {
		case err == nil:
			return route, nil
		case !errors.Is(err, errPending):
			return nil, fmt.Errorf("resolve %q: %w", key, err)
		}
		if ctx.Err() == nil {
			waited := retry.WaitForOwner(ctx, n)
			if waited {
				continue
			}
		}
		return nil, retry.GiveUp(ctx, fmt.Errorf("resolve %q: %w: %v", key, lease.ErrUnavailable, err), nil)
	}
}

// attempt tries once to find a route. It uses the key if it runs here, or else a cached result, or else waits for a
// lookup at the store.
func (r *Replica[T]) attempt(ctx context.Context, key string, where placement) (*Route[T], error) {
	r.mu.Lock()
	a := r.active[key]
	use := a.enterLocked() // nil if a is nil, or admits no callers now
	if use != nil {
		r.mu.Unlock()
		return a.route(use)
	}
	if o, ok := r.cache.get(key, r.clock.Monotonic()); ok && r.untilShutdown.Err() == nil {
		r.mu.Unlock()
		return remoteRoute[T](key, o)
	}

	q, err := r.joinLookupLocked(key, where)
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return q.await(ctx)
}

func remoteRoute[T any](key string, o outcome) (*Route[T], error) {
	if o.err != nil {
		return nil, o.err
	}
	return &Route[T]{Address: o.address, Owner: o.owner, key: key, epoch: o.epoch}, nil
}

// Local is like [Replica.Resolve] if this replica can serve key now, and otherwise returns false. It
// never waits or acquires. Use it for requests that another replica has forwarded, so that they
// cannot loop.
func (r *Replica[T]) Local(key string) (*Route[T], bool) {
	r.mu.Lock()
	a := r.active[key]
	use := a.enterLocked() // nil if a is nil, or admits no callers now
	r.mu.Unlock()
	if use == nil {
		return nil, false
	}
	route, err := a.route(use)
	return route, err == nil
}

// Invalidate removes a remote route from the cache. Call it if the address is unreachable or does
// not own the key, and back off before you resolve the key again.
func (r *Replica[T]) Invalidate(route *Route[T]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.invalidate(route.key, route.epoch)
}

func (r *Replica[T]) reserveLocked(key string) {
	r.reserved[key] = make(chan struct{})
	if r.listed.has(key) {
		r.listed.reserved++
	}
}

func (r *Replica[T]) unreserveLocked(key string) {
	close(r.reserved[key])
	delete(r.reserved, key)
	if r.listed.has(key) {
		r.listed.reserved--
	}
	wakeup.Signal(r.placer.wake) // it may now move or take another key
}

func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
