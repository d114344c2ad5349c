package statestore_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The owner of a key saves its state as "checkpoints" in an object store, and the next owner restores the newest.
// Objects are named key/epoch/generation/number. The generation counts the calls of Open within an epoch. Number 0 is
// the marker that Open writes, here called an "opening", and the checkpoints follow from 1.

const (
	testKey = "orders/7"
	ttl     = 10 * time.Second
)

// noCheckpoint is what [harness.open] expects if Open restores nothing.
const noCheckpoint = "-"

// dir is the prefix of testKey's objects. The key's slash is escaped as _2f.
const dir = "orders_2f7/"

// These patterns select the objects that a fault affects, by the number at the end of their names.
var (
	checkpoints = regexp.MustCompile(`/0*[1-9][0-9]*$`)
	openings    = regexp.MustCompile(`/0+$`)

	anything = regexp.MustCompile(`^`)
)

// harness is an in-memory lease store and object store, in virtual time.
type harness struct {
	t       *testing.T
	leases  *leasetest.Memory
	objects *statestoretest.Faulty
	// memory is the same store without faults.
	memory *statestoretest.Memory
}

func withHarness(t *testing.T, test func(t *testing.T, w *harness)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		w := &harness{t: t, leases: newLeases(), memory: statestoretest.NewMemory()}
		w.objects = statestoretest.NewFaulty(w.memory)
		test(t, w)
	})
}

func newLeases() *leasetest.Memory { return leasetest.NewMemory(lease.NewSystemClock()) }

// advance moves the virtual time forward.
func advance(d time.Duration) { time.Sleep(d) }

// acquire acquires testKey with a new holder.
func (w *harness) acquire(owner string) *holder.Lease {
	w.t.Helper()
	return w.acquireWith(w.leases, holder.Config{Owner: owner, TTL: ttl, Clock: lease.NewSystemClock()})
}

// acquirePaused returns a lease whose holder's clock is frozen, so it neither expires locally nor
// renews automatically. leases is the holder's connection to the store.
func (w *harness) acquirePaused() (l *holder.Lease, leases *leasetest.Faulty) {
	w.t.Helper()
	leases = leasetest.NewFaulty(w.leases)
	return w.acquireWith(leases, holder.Config{Owner: "paused", TTL: ttl, Clock: leasetest.NewManualClock(time.Now())}), leases
}

func (w *harness) acquireWith(leases lease.Store, config holder.Config) *holder.Lease {
	w.t.Helper()
	h, err := holder.New(leases, config)
	require.NoError(w.t, err)
	w.t.Cleanup(h.Close)
	l, err := h.Acquire(w.t.Context(), testKey)
	require.NoError(w.t, err)
	return l
}

// open opens the state and checks the restored checkpoint. want is noCheckpoint if there should be none.
func (w *harness) open(l *holder.Lease, want string) *statestore.State {
	w.t.Helper()
	s, checkpoint, err := statestore.Open(w.t.Context(), w.objects, l)
	require.NoError(w.t, err)
	got := string(checkpoint)
	if checkpoint == nil {
		got = noCheckpoint
	}
	if got != want {
		w.t.Fatalf("%s at epoch %d restored %q, want %q", l.Owner(), l.Epoch(), got, want)
	}
	return s
}

func (w *harness) publish(s *statestore.State, checkpoint string) {
	w.t.Helper()
	if err := s.Publish(w.t.Context(), []byte(checkpoint)); err != nil {
		w.t.Fatalf("publish %q: %v", checkpoint, err)
	}
}

func (w *harness) release(l *holder.Lease) {
	w.t.Helper()
	require.NoError(w.t, l.Release(w.t.Context()))
}

// names returns the objects as epoch/number, or as epoch.generation/number after a reopen.
func (w *harness) names() string {
	w.t.Helper()
	names, err := w.memory.List(context.Background(), "")
	require.NoError(w.t, err)
	for i, name := range names {
		var epoch, generation, number int
		_, err := fmt.Sscanf(name, dir+"%d/%d/%d", &epoch, &generation, &number)
		require.NoError(w.t, err)
		names[i] = fmt.Sprintf("%d/%d", epoch, number)
		if generation > 1 {
			names[i] = fmt.Sprintf("%d.%d/%d", epoch, generation, number)
		}
	}
	return strings.Join(names, " ")
}
