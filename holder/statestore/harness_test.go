package statestore_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const (
	aKey = "orders/7"
	ttl  = 10 * time.Second
)

// dir is where the objects of aKey are.
const dir = "orders_2f7/"

var (
	checkpoints = regexp.MustCompile(`/0*[1-9][0-9]*$`)
	openings    = regexp.MustCompile(`/0+$`)

	anything = regexp.MustCompile(`^`)
)

// harness has a lease store and an object store, both in memory, in one bubble of testing/synctest.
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

// advance has time pass in the bubble.
func advance(d time.Duration) { time.Sleep(d) }

// acquire has a new owner acquire the key.
func (w *harness) acquire(owner string) *holder.Lease {
	w.t.Helper()
	return w.acquireWith(w.leases, holder.Config{Owner: owner, TTL: ttl, Clock: lease.NewSystemClock()})
}

// acquirePaused returns a lease of a machine that is paused from now on, and does not know it: its clock
// stands still. It sends renewals only when it is told to, and none while leases is cut.
func (w *harness) acquirePaused() (l *holder.Lease, leases *leasetest.Faulty) {
	w.t.Helper()
	leases = leasetest.NewFaulty(w.leases)
	return w.acquireWith(leases, holder.Config{Owner: "paused", TTL: ttl, Clock: leasetest.NewManualClock(time.Now())}), leases
}

func (w *harness) acquireWith(leases lease.Store, config holder.Config) *holder.Lease {
	w.t.Helper()
	h, err := holder.New(leases, config)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(h.Close)
	l, err := h.Acquire(w.t.Context(), aKey)
	if err != nil {
		w.t.Fatal(err)
	}
	return l
}

// open opens the state, and wants that checkpoint: "-" for none.
func (w *harness) open(l *holder.Lease, want string) *statestore.State {
	w.t.Helper()
	s, checkpoint, err := statestore.Open(w.t.Context(), w.objects, l)
	if err != nil {
		w.t.Fatal(err)
	}
	got := string(checkpoint)
	if checkpoint == nil {
		got = "-"
	}
	if got != want {
		w.t.Fatalf("%s at epoch %d begins with %q, want %q", l.Owner(), l.Epoch(), got, want)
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
	if err := l.Release(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

// names returns the objects as epoch/number, or as epoch.generation/number after a reopen.
func (w *harness) names() string {
	w.t.Helper()
	names, err := w.memory.List(context.Background(), "")
	if err != nil {
		w.t.Fatal(err)
	}
	for i, name := range names {
		var epoch, generation, number int
		if _, err := fmt.Sscanf(name, dir+"%d/%d/%d", &epoch, &generation, &number); err != nil {
			w.t.Fatal(err)
		}
		names[i] = fmt.Sprintf("%d/%d", epoch, number)
		if generation > 1 {
			names[i] = fmt.Sprintf("%d.%d/%d", epoch, generation, number)
		}
	}
	return strings.Join(names, " ")
}
