package shards

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Shards manages the keys of one replica. Create it with [New]. It is safe for concurrent use.
type Shards struct {
	store  Store
	config Config
	keys   keySet

	mu      sync.Mutex
	replica *replica // while it runs
}

// New returns a replica that is ready for [Shards.Run]. It does not contact the store. If config is
// invalid, the error joins an [*lease.InvalidError] for each problem.
func New(store Store, config Config) (*Shards, error) {
	config = config.withDefaults()
	keys := newKeySet(config.Keys)
	var err error
	config.Holder, err = group.Configure(config.Holder, group.Attribute{Name: keysAttribute, Value: keys.id})
	if err := errors.Join(err, config.validate()); err != nil {
		return nil, fmt.Errorf("new shards: %w", err)
	}
	config.Keys = nil // keys has them
	return &Shards{store: store, config: config, keys: keys}, nil
}

// errAlreadyRunning rejects concurrent calls to Run.
var errAlreadyRunning = errors.New("run shards: already running")

// Run joins the group, acquires this replica's keys and runs the work for each, until ctx ends. It
// retries all store failures.
//
// When ctx ends, Run cancels all work and waits for it to return, renewing the leases meanwhile. It
// then releases them in batches, which takes at most 3 s even if the store is unreachable, plus a
// second if the logger is blocked. It returns nil, or a [*holder.NotReleasedError] that lists the
// leases left to expire, or [lease.ErrOutcomeUnknown] if a canceled acquire may have left one.
//
// If a work function panics, its lease is released and the panic continues.
func (s *Shards) Run(ctx context.Context) error {
	h, log, err := group.NewHolder(s.store, s.config.Holder)
	if err != nil {
		return fmt.Errorf("run shards: %w", err)
	}
	defer h.Close()
	r := newReplica(s, h, log)
	if !s.begin(r) {
		return errAlreadyRunning
	}
	defer s.end()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { r.holdMembership(ctx) })
	wg.Go(func() { r.watchMembers(ctx) })
	r.rebalanceLoop(ctx)
	return r.stop(ctx)
}

func (s *Shards) begin(r *replica) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replica != nil {
		return false
	}
	s.replica = r
	return true
}

func (s *Shards) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replica = nil
}

// replica is one run of a [Shards].
type replica struct {
	config Config
	store  Store
	keys   keySet
	holder *holder.Holder
	log    logqueue.Logger

	wake      chan struct{}  // signals rebalanceLoop
	acquiring chan struct{}  // semaphore for acquires awaiting their first response
	running   sync.WaitGroup // shards; rebalanceLoop starts them

	mu         sync.Mutex
	membership membership
	members    members
	counted    []string  // the members that keys are assigned to, sorted
	others     []string  // members with a different key list, sorted
	countAt    time.Time // when the join delay ends; zero if no member is joining
	assignment assignment
	shards     map[string]*shard // those that run, by key
	leaving    []*shard          // those to be moved, in order
	moving     int               // how many are being moved
	ended      []int             // indexes of shards that ended since the last rebalance
	stopping   bool              // no new acquires start
}

func newReplica(s *Shards, h *holder.Holder, log logqueue.Logger) *replica {
	return &replica{
		config: s.config, store: s.store, keys: s.keys, holder: h, log: log,
		wake: make(chan struct{}, 1), acquiring: make(chan struct{}, group.MaxRequests),
		members: members{prefix: s.config.MemberPrefix}, shards: map[string]*shard{}, assignment: assignment{self: -1},
	}
}

// holdMembership holds the membership lease until ctx ends and the holder shuts down. Shutdown
// releases it immediately, so other replicas queue for the keys while their work stops.
func (r *replica) holdMembership(ctx context.Context) {
	key := r.config.MemberPrefix + r.config.Member
	waiting := holder.WithWaitObserver(func(held lease.HeldError) {
		r.setMembership(membership{held: &held})
		r.log.Warn("member name is in use by another process; owning no keys until it is free", "member", r.config.Member, "owner", held.Record.Owner)
	})
	for n := 0; ctx.Err() == nil; n++ {
		err := r.holder.Run(context.WithoutCancel(ctx), key, func(ctx context.Context, l *holder.Lease) error {
			r.setMembership(membership{lease: l})
			<-ctx.Done()
			return nil
		}, holder.WithReacquire(), waiting)
		r.setMembership(membership{err: err})
		if ctx.Err() != nil {
			return
		}
		r.log.Warn("cannot acquire membership; retrying", "member", r.config.Member, "error", err)
		backoff().Sleep(ctx, n)
	}
}

// membership is the state of this replica's membership lease. At most one field is set.
type membership struct {
	lease *holder.Lease
	held  *lease.HeldError
	err   error
}

func (r *replica) setMembership(s membership) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.membership = s
	wakeup.Signal(r.wake)
}

// watchMembers tracks the membership until ctx ends.
func (r *replica) watchMembers(ctx context.Context) {
	request := lease.WatchRequest{Prefix: r.config.MemberPrefix, Sync: true, Selection: lease.HeldOnly}
	for n := 0; ctx.Err() == nil; n++ {
		for u, err := range r.store.Watch(ctx, request) {
			if err == nil {
				n = 0
				r.applyMembers(u)
			} else if ctx.Err() == nil {
				r.log.Warn("cannot watch members; retrying", "error", err)
			}
		}
		backoff().Sleep(ctx, n)
	}
}

func (r *replica) applyMembers(u lease.WatchUpdate) {
	r.mu.Lock()
	changed := r.members.apply(u)
	r.mu.Unlock()
	if changed {
		wakeup.Signal(r.wake)
	}
}

// stop cancels all work and releases all leases.
func (r *replica) stop(ctx context.Context) error {
	r.stopIdle()
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		r.running.Wait() // waits only for the work, since Shutdown does the releasing
		retry.Sleep(ctx, group.ReleaseTimeout)
		cancel(fmt.Errorf("not released within %v", group.ReleaseTimeout))
	})
	err := r.holder.Shutdown(ctx)
	cancel(nil)
	wg.Wait()
	if err != nil {
		return fmt.Errorf("run shards: %w", err)
	}
	return nil
}

// stopIdle stops the shards without running work. The holder stops the others.
func (r *replica) stopIdle() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopping = true
	for _, sh := range r.shards {
		if sh.state != Working {
			sh.stopLocked(errStopped)
		}
	}
}

// errStopped is the cancellation cause at shutdown.
var errStopped = errors.New("the replica is stopping")

const maxBackoff = 10 * time.Second

// backoff applies to restarts of work, of the membership and of its watch.
func backoff() retry.Backoff { return retry.Doubling(100*time.Millisecond, maxBackoff) }
