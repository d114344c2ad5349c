package statestore_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// For a longer run: go test ./holder/statestore -run Random -args -seeds 10000
var seeds = flag.Int("seeds", 0, "number of random runs (default 200, or 5 with -short)")

func seedCount() int {
	switch {
	case *seeds > 0:
		return *seeds
	case testing.Short():
		return 5
	}
	return 200
}

// Three replicas contend for a key. Each owner restores the key's saved state, its "checkpoint", and publishes new
// ones. The object store delays and fails requests, loses responses, and applies abandoned requests late. Every other
// run also has slow clocks, so that replicas keep working after their leases have expired.
//
// Whatever happens, each owner must restore a continuation of the previous owner's state: see checkRestored.
func TestRandomRuns(t *testing.T) {
	n := seedCount()
	var total counts
	for seed := range n {
		bubble.Test(t, func(t *testing.T) {
			r := &randomRun{
				t:          t,
				rng:        rand.New(rand.NewPCG(uint64(seed), 0)),
				slowClocks: seed%2 == 1,
				acked:      map[string]uint64{},
				rejected:   map[string]bool{},
			}
			r.run()
			total.add(r.counts)
		})
		if t.Failed() {
			t.Fatalf("failed with seed %d", seed)
		}
	}
	t.Logf("%+v", total)
	if n >= 200 { // enough runs for every outcome to occur
		assert.NotZero(t, total.reopened, "reopened")
		assert.NotZero(t, total.published, "published")
		assert.NotZero(t, total.rejected, "rejected")
		assert.NotZero(t, total.ended, "ended")
		assert.NotZero(t, total.unknown, "unknown")
		assert.NotZero(t, total.collected, "collected")
	}
}

// counts tallies outcomes, to show that the runs reach them all.
type counts struct {
	opened, reopened int // successful calls of Open, and those among them in the same epoch as the previous one
	collected        int // successful garbage collections

	// The outcomes of Publish: success, NotPublished, LeaseEnded, and any other.
	published, rejected, ended, unknown int
}

func (c *counts) add(o counts) {
	c.opened += o.opened
	c.reopened += o.reopened
	c.published += o.published
	c.rejected += o.rejected
	c.ended += o.ended
	c.unknown += o.unknown
	c.collected += o.collected
}

// randomRun is one run. A checkpoint is a list of uniquely named changes. For example, an owner that has
// restored "0 2" and makes change 5 publishes "0 2 5".
type randomRun struct {
	t          *testing.T
	slowClocks bool
	late       sync.WaitGroup // abandoned calls that are still in flight

	mu           sync.Mutex
	rng          *rand.Rand
	changeEpochs []uint64          // the epoch of each change
	acked        map[string]uint64 // acknowledged changes, with their epochs
	rejected     map[string]bool   // changes reported as not published
	lastRestored []string          // the checkpoint that the latest owner restored
	lastEpoch    uint64            // that owner's epoch
	counts       counts
}

// oneIn returns true with probability 1/n.
func (r *randomRun) oneIn(n int) bool { return r.intN(n) == 0 }

func (r *randomRun) intN(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rng.IntN(n)
}

func (r *randomRun) sleepUpTo(limit time.Duration) { time.Sleep(time.Duration(r.intN(int(limit)))) }

func (r *randomRun) run() {
	leases := newLeases()
	objects := &chaoticStore{ObjectStore: statestoretest.NewMemory(), r: r}
	ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Minute)
	defer cancel()
	var replicas sync.WaitGroup
	for i := range 3 {
		faulty := leasetest.NewFaulty(leases)
		config := holder.Config{Owner: fmt.Sprintf("r%d", i), TTL: ttl, Margin: ttl / 2, Clock: lease.NewSystemClock()}
		if r.slowClocks {
			config.Clock = slowClock{config.Clock}
		}
		h, err := holder.New(faulty, config)
		require.NoError(r.t, err)
		defer h.Close()
		replicas.Go(func() {
			var previous *statestore.State
			for ctx.Err() == nil {
				_ = h.Run(ctx, testKey, func(_ context.Context, l *holder.Lease) (err error) {
					previous, err = r.runOwner(ctx, objects, l, previous)
					return err
				}, holder.WithReacquire())
				r.sleepUpTo(time.Second)
			}
		})

		// Meanwhile, the replica keeps losing its connection to the cluster.
		replicas.Go(func() {
			for ctx.Err() == nil {
				r.sleepUpTo(time.Minute)
				faulty.Partition()
				r.sleepUpTo(2 * ttl)
				faulty.Heal()
			}
		})
	}
	replicas.Wait()
	r.late.Wait()
}

// slowClock runs at a third of the speed.
type slowClock struct{ lease.Clock }

func (c slowClock) Monotonic() time.Duration { return c.Clock.Monotonic() / 3 }

// runOwner is the owner's work. It ignores the lease's context and relies on the State's errors. It
// returns the State, so that a later run can try to publish with it.
func (r *randomRun) runOwner(
	ctx context.Context, objects statestore.ObjectStore, l *holder.Lease, previous *statestore.State,
) (*statestore.State, error) {
	state, checkpoint, err := statestore.Open(ctx, objects, l)
	if errors.As(err, new(*statestore.CorruptError)) {
		r.t.Errorf("Open at epoch %d = %v, want no CorruptError", l.Epoch(), err)
	}
	if err != nil {
		return previous, err
	}
	changes := strings.Fields(string(checkpoint))
	r.checkRestored(l.Epoch(), changes)
	// previous is from this replica's last run. The Open above has superseded it, so it must never publish again.
	if previous != nil {
		r.late.Go(func() {
			r.sleepUpTo(10 * time.Second)
			if previous.Publish(ctx, []byte("of an earlier run")) == nil {
				r.t.Errorf("epoch %d: an earlier State has published", l.Epoch())
			}
		})
	}
	return state, r.publish(ctx, l, state, changes)
}

// publish publishes new changes and collects garbage at random, until it is fenced or randomly stops.
func (r *randomRun) publish(ctx context.Context, l *holder.Lease, state *statestore.State, changes []string) error {
	for !r.oneIn(15) && ctx.Err() == nil {
		r.sleepUpTo(2 * time.Second)
		if r.oneIn(3) {
			if state.GarbageCollect(ctx) == nil {
				r.count(&r.counts.collected)
			}
			continue
		}
		change := r.newChange(l.Epoch())
		next := append(slices.Clone(changes), change)
		upload, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := state.Publish(upload, []byte(strings.Join(next, " ")))
		cancel()
		if r.published(l.Epoch(), next, err) {
			changes = next
		}
		if lease.CodeOf(err) == lease.CodeFenced {
			return err
		}
	}
	return nil
}

// newChange returns the name of a new change, which is its index in changeEpochs.
func (r *randomRun) newChange(epoch uint64) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changeEpochs = append(r.changeEpochs, epoch)
	return fmt.Sprint(len(r.changeEpochs) - 1)
}

func (r *randomRun) count(counter *int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	*counter++
}

// checkRestored checks the checkpoint that an owner restored.
func (r *randomRun) checkRestored(epoch uint64, changes []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.opened++
	if epoch == r.lastEpoch {
		r.counts.reopened++
	}

	// History must not fork. If epoch 3 restored "0 2", the next owner may restore "0 2 5", but not "0 5". Change 5
	// must also be from epoch 3 or later, and not a late upload of an earlier owner.
	if epoch >= r.lastEpoch {
		extendsPrevious := len(changes) >= len(r.lastRestored) &&
			slices.Equal(changes[:len(r.lastRestored)], r.lastRestored)
		if !extendsPrevious {
			r.t.Errorf("epoch %d restored %v, but epoch %d restored %v", r.lastEpoch, r.lastRestored, epoch, changes)
			return
		}
		for _, change := range changes[len(r.lastRestored):] {
			if n, err := strconv.Atoi(change); err != nil || r.changeEpochs[n] < r.lastEpoch {
				r.t.Errorf("epoch %d did not restore the older change %s, but epoch %d did", r.lastEpoch, change, epoch)
			}
		}
		r.lastEpoch = epoch
		r.lastRestored = changes
	}

	for _, change := range changes {
		if r.rejected[change] {
			r.t.Errorf("epoch %d restored %s, which was reported as not published", epoch, change)
		}
	}

	// No acknowledged change may be lost. Runs with slow clocks are exempt: there, a former owner can still acknowledge
	// a change after its successor has opened the state.
	for change, at := range r.acked {
		if at <= epoch && !r.slowClocks && !slices.Contains(changes, change) {
			r.t.Errorf("epoch %d did not restore %s, which was published at epoch %d", epoch, change, at)
		}
	}
}

// published records err, the result of publishing changes, of which only the last is new. It reports whether that
// change may have been stored, in which case the owner builds on it.
func (r *randomRun) published(epoch uint64, changes []string, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.counts.published++
		for _, change := range changes {
			if r.acked[change] == 0 {
				r.acked[change] = epoch
			}
		}
		return true
	}
	failed, ok := errors.AsType[*statestore.PublishError](err)
	switch {
	case !ok:
		r.t.Errorf("not a PublishError: %v", err)
	case failed.Outcome == statestore.NotPublished:
		r.counts.rejected++
		r.rejected[changes[len(changes)-1]] = true
		return false
	case failed.Outcome == statestore.LeaseEnded:
		r.counts.ended++
	default:
		r.counts.unknown++
	}
	return true
}

// chaoticStore injects the network faults that the ObjectStore contract allows.
type chaoticStore struct {
	statestore.ObjectStore
	r *randomRun
}

// change applies a mutation now, later or never.
func (s *chaoticStore) change(ctx context.Context, call func(context.Context) error) error {
	s.r.sleepUpTo(3 * time.Second)
	switch s.r.intN(10) {
	case 0: // never applied
		return statestore.ErrUnavailable
	case 1: // applied, but the response is lost
		_ = call(ctx)
		return statestore.ErrOutcomeUnknown
	case 2: // applied after the call has failed
		s.r.late.Go(func() {
			s.r.sleepUpTo(time.Minute)
			_ = call(context.WithoutCancel(ctx))
		})
		return statestore.ErrOutcomeUnknown
	}
	err := call(ctx)
	s.r.sleepUpTo(time.Second)
	return err
}

func (s *chaoticStore) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	object = slices.Clone(object)
	return s.change(ctx, func(ctx context.Context) error { return s.ObjectStore.PutIfAbsent(ctx, name, object) })
}

func (s *chaoticStore) DeletePrefix(ctx context.Context, prefix string) error {
	return s.change(ctx, func(ctx context.Context) error { return s.ObjectStore.DeletePrefix(ctx, prefix) })
}

func (s *chaoticStore) Get(ctx context.Context, name string) ([]byte, error) {
	s.r.sleepUpTo(time.Second)
	return s.ObjectStore.Get(ctx, name)
}

func (s *chaoticStore) List(ctx context.Context, prefix string) ([]string, error) {
	names, err := s.ObjectStore.List(ctx, prefix)
	s.r.sleepUpTo(3 * time.Second)
	return names, err
}
