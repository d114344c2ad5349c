package shards

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Shards is one replica among those that divide the keys. Its methods are safe for
// concurrent use. Make it with [New].
type Shards struct {
	store  Store
	config Config
	keys   keySet

	mu      sync.Mutex
	replica *replica // while it runs
}

// New returns a replica that owns its share of the keys in store, once it runs. A config
// that is outside the limits is an [*lease.InvalidError] for each fault, and the store hears
// nothing of it.
func New(store Store, config Config) (*Shards, error) {
	config = config.withDefaults()
	if err := config.validate(); err != nil {
		return nil, fmt.Errorf("new shards: %w", err)
	}
	keys := newKeySet(config.Keys)
	config.Keys = nil // keys has them
	config.Holder.Attributes[keysAttribute] = keys.id
	if err := config.Holder.Validate(); err != nil { // with one attribute more
		return nil, fmt.Errorf("new shards: %w", err)
	}
	return &Shards{store: store, config: config, keys: keys}, nil
}

// errRuns says that a replica runs only once at a time.
var errRuns = errors.New("run shards: already running")

// Run is the replica's life: it becomes a member, owns the keys of its share and runs the
// work under each of them, until ctx ends. It goes on through every failure of the store.
//
// When ctx ends the works' contexts do. When the works have returned, Run gives all leases
// back, many in one request, for which it takes at most 3 s, also while the store cannot be
// reached. It returns nil then; or a [*holder.NotReleasedError] with what could not be given
// back, which ends by itself. A work that does not return has its lease renewed, and Run
// waits for it. If a work panics, its lease is released and the panic goes on. A blocked
// logger delays the return by another second.
func (s *Shards) Run(ctx context.Context) error {
	config := s.config.Holder
	log := logqueue.New(config.Logger)
	config.Logger = log.Logger // the holder shares the queue, and flushes it in Close
	h, err := holder.New(s.store, config)
	if err != nil {
		return fmt.Errorf("run shards: %w", err)
	}
	defer h.Close()
	r := newReplica(s, h, log)
	if !s.begin(r) {
		return errRuns
	}
	defer s.end()
	var joined sync.WaitGroup
	defer joined.Wait()
	joined.Go(func() { r.holdMembership(ctx) })
	joined.Go(func() { r.followMembers(ctx) })
	r.shareLoop(ctx)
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

	wake    chan struct{}  // has a token if there may be something to do for shareLoop
	asking  chan struct{}  // has a token for each key that the store has not answered about
	running sync.WaitGroup // shards; shareLoop starts them

	mu         sync.Mutex
	membership standing
	members    members
	counted    []string  // the members with whom shares are computed, sorted
	others     []string  // those with other keys, sorted
	countAt    time.Time // when new members count; zero if there are none
	shares     shares
	shards     map[string]*shard // those that run, by key
	leaving    []*shard          // those to be moved, in order
	moving     int               // how many are being moved
	ended      []int             // the indexes of those that have ended since shareLoop looked
	stopping   bool              // no shard begins to contend any more
}

// maxAsking is how many keys are acquired at a time, not counting those for which the
// replica is in the queue already.
const maxAsking = 64

func newReplica(s *Shards, h *holder.Holder, log logqueue.Logger) *replica {
	return &replica{
		config: s.config, store: s.store, keys: s.keys, holder: h, log: log,
		wake: make(chan struct{}, 1), asking: make(chan struct{}, maxAsking),
		members: members{prefix: s.config.MemberPrefix}, shards: map[string]*shard{},
	}
}

// holdMembership has this replica a member until ctx ends and the holder is shut down, which
// gives the membership back at once: others wait for the keys while their works stop.
func (r *replica) holdMembership(ctx context.Context) {
	key := r.config.MemberPrefix + r.config.Member
	waiting := holder.WithWaitObserver(func(held lease.HeldError) {
		r.setMembership(standing{held: &held})
		r.log.Warn("member name is in use by another process; owning no keys until it is free", "member", r.config.Member, "owner", held.Record.Owner)
	})
	for n := 0; ctx.Err() == nil; n++ {
		err := r.holder.Run(context.WithoutCancel(ctx), key, func(ctx context.Context, l *holder.Lease) error {
			r.setMembership(standing{lease: l})
			<-ctx.Done()
			return nil
		}, holder.WithReacquire(), waiting)
		r.setMembership(standing{err: err})
		if ctx.Err() != nil {
			return
		}
		r.log.Warn("cannot acquire membership; retrying", "member", r.config.Member, "error", err)
		pause(ctx, n)
	}
}

// standing is what is known of this replica's own membership: one of the three.
type standing struct {
	lease *holder.Lease
	held  *lease.HeldError
	err   error
}

func (r *replica) setMembership(s standing) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.membership = s
}

// followMembers watches who is a member until ctx ends.
func (r *replica) followMembers(ctx context.Context) {
	request := lease.WatchRequest{Prefix: r.config.MemberPrefix, Sync: true, Selection: lease.HeldOnly}
	for n := 0; ctx.Err() == nil; n++ {
		for u, err := range r.store.Watch(ctx, request) {
			if err == nil {
				n = 0
				r.takeMembers(u)
			} else if ctx.Err() == nil {
				r.log.Warn("cannot watch members; retrying", "error", err)
			}
		}
		pause(ctx, n)
	}
}

func (r *replica) takeMembers(u lease.WatchUpdate) {
	r.mu.Lock()
	changed := r.members.take(u)
	r.mu.Unlock()
	if changed {
		wakeup.Signal(r.wake)
	}
}

// lastWord is how much longer than its works the replica takes to give leases back.
const lastWord = 3 * time.Second

// stop ends the works and gives everything back.
func (r *replica) stop(ctx context.Context) error {
	r.stopIdle()
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	var joined sync.WaitGroup
	joined.Go(func() {
		r.running.Wait() // until the works have returned: Shutdown releases in place of Run
		sleep(ctx, lastWord)
		cancel(fmt.Errorf("not released within %v", lastWord))
	})
	err := r.holder.Shutdown(ctx)
	cancel(nil)
	joined.Wait()
	if err != nil {
		return fmt.Errorf("run shards: %w", err)
	}
	return nil
}

// stopIdle ends the shards under which nothing works. The holder ends the others.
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

// errStopped is why the works of a replica end that stops.
var errStopped = errors.New("the replica is stopping")

const (
	firstPause = 100 * time.Millisecond
	maxPause   = 10 * time.Second
)

// pause returns after a while that grows with n, the number of failures before, and has
// jitter; or when ctx ends.
func pause(ctx context.Context, n int) {
	most := min(maxPause, firstPause<<min(n, 10))
	sleep(ctx, most/2+rand.N(most/2))
}

// sleep returns after d, or when ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
