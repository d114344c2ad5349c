package ondemand

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

var (
	// ErrClosed is the error of [Replica.Resolve] after [Replica.Shutdown].
	ErrClosed = errors.New("the replica is shut down")
	// ErrRefused marks an error of [Config.Start] or [Config.Work] that every replica would return, as for an unknown
	// tenant. It does not count against this replica when keys are placed, and is logged only for [Config.Keys].
	ErrRefused = errors.New("the key is refused")
	// ErrStopping is the cause of [Route.Context], and of the context of [Config.Work], when the key moves or stops.
	ErrStopping = errors.New("the replica is giving up the key, or shutting down")
	// ErrRequested wraps ErrStopping, and takes its place if a [Guest] has asked for the move.
	ErrRequested = fmt.Errorf("%w: a command has asked for it", ErrStopping)
)

const (
	// maxKeyOperations limits how many keys a replica acquires, starts, stops or releases at once when it moves
	// many.
	maxKeyOperations = 64
	// releaseTimeout limits the wait for a release after a key has stopped.
	releaseTimeout = 3 * time.Second
	// slowCaller is how long a caller may go on using a key after its cancellation, before that is logged.
	slowCaller = 5 * time.Second
)

// Replica owns keys on demand, and keeps a T and a goroutine for each. It is safe for concurrent use.
type Replica[T any] struct {
	config Config[T]
	store  Store
	holder *holder.Holder
	log    logqueue.Logger
	clock  lease.Clock // for idle keys, placement and the cache; exclusion does not depend on it

	lifecycle
	releaseSlots chan struct{} // a semaphore that limits concurrent releases
	reclaimSlots chan struct{} // the same, for the acquires of reclaim.go

	mu      sync.Mutex
	lookups map[string]*lookup[T] // the keys whose owner is being found, or that are being acquired
	keys    keyTable[T]           // the keys on this replica
	mode    Mode
	status  string // see [Replica.SetStatus]
	drain   drainPlan[T]
	moves   map[Reason]uint64 // see [Metrics.Moves]
	placer  *placer[T]        // exchanges keys with peers
	listed  *listedKeys[T]    // keeps Config.Keys active
	cache   cache             // the owners of other keys, and recent errors

	abandoned []*holder.Lease // those of the keys that have stopped after [Config.Lifetime]; Shutdown releases them
}

// New returns a replica, which joins its service in the background. Hooks can run from then on. store
// needs permission to read and hold the keys, and the prefix of [Config.Service]. If config is invalid,
// the error joins a [*lease.InvalidError] for each problem. Call [Replica.Shutdown] when you are done.
func New[T any](store Store, config Config[T]) (*Replica[T], error) {
	if err := config.validate(); err != nil {
		return nil, fmt.Errorf("new replica: %w", err)
	}
	config = config.withDefaults()
	log := logqueue.New(config.Holder.Logger) // closing the holder flushes it
	config.Holder.Logger = log.Logger
	h, err := holder.New(store, config.Holder)
	if err != nil {
		return nil, fmt.Errorf("new replica: %w", err)
	}

	r := &Replica[T]{
		config:       config,
		store:        store,
		holder:       h,
		log:          log,
		clock:        lease.NewSystemClock(),
		releaseSlots: make(chan struct{}, maxKeyOperations),
		reclaimSlots: make(chan struct{}, maxKeyOperations),
		keys:         keyTable[T]{byKey: map[string]*activation[T]{}, provisional: map[*activation[T]]struct{}{}},
		moves:        newMoves(),
		lookups:      map[string]*lookup[T]{},
		cache:        newCache(),
	}
	r.lifecycle.begin()
	r.placer = newPlacer(r)
	r.listed = newListedKeys(r)
	r.startPlacing()
	return r, nil
}

// SetProbe sets a function that checks whether this replica can reach another.
// Each replica is probed at least every second, concurrently, with a timeout of 7 s, and gets keys from this
// one only after a success. [ModeEvacuating] disregards the result, because the fault may be this replica's.
func (r *Replica[T]) SetProbe(probe func(ctx context.Context, to Peer) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.placer.probe = probe
}

// Address returns [Config.Address].
func (r *Replica[T]) Address() string { return r.config.Address }

// Holder returns the replica's holder, for its metrics or for other keys. Closing it ends every key
// immediately, and the replica can then only resolve the keys of others.
func (r *Replica[T]) Holder() *holder.Holder { return r.holder }
