package sim

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
)

// ledger checks each lease that a holder receives against all earlier ones.
type ledger struct {
	mu         sync.Mutex
	leases     []*holder.Lease
	violations []string
}

func (g *ledger) add(l *holder.Lease) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, earlier := range g.leases {
		var problem string
		switch {
		case earlier.Key() != l.Key():
			continue
		case l.Held() && earlier.Held():
			problem = "still holds"
		case l.Epoch() == earlier.Epoch() && l.Owner() != earlier.Owner(), l.Epoch() < earlier.Epoch() && l.Held():
			problem = "already had"
		default:
			continue
		}
		g.violations = append(g.violations, fmt.Sprintf("%s received epoch %d of %q, but %s %s epoch %d", l.Owner(), l.Epoch(), l.Key(), earlier.Owner(), problem, earlier.Epoch()))
	}
	g.leases = append(g.leases, l)
}

// count returns how many leases owner has received.
func (g *ledger) count(owner string) (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.leases {
		if l.Owner() == owner {
			n++
		}
	}
	return n
}

// compete runs a holder until stop is called. It takes turns with the others on one key, and keeps
// another for as long as it can. An empty clusterID pins the first cluster that responds.
func (r *operatorRun) compete(owner, clusterID string) (stop func()) {
	const turn = 500 * time.Millisecond
	c, err := client.Dial(r.Endpoints(), client.WithDialer(r.dialFrom(outside)), client.WithClusterID(clusterID))
	require.NoError(r.t, err)
	h, err := holder.New(c, holder.Config{Owner: owner, TTL: 6 * time.Second, Clock: newClock(0)})
	if err != nil {
		r.t.Fatal(errors.Join(err, c.Close()))
	}
	pause := func(ctx context.Context, d time.Duration) {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for key, hold := range map[string]time.Duration{"turns": turn, "kept": time.Hour} {
		wg.Go(func() {
			for ; ctx.Err() == nil; pause(ctx, turn) {
				_ = h.Run(ctx, key, func(ctx context.Context, l *holder.Lease) error { // retried after any error
					r.ledger.add(l)
					pause(ctx, hold)
					return nil
				})
			}
		})
	}
	return func() {
		cancel()
		h.Close()
		wg.Wait()
		_ = c.Close()
	}
}

// awaitGrant waits until owner receives another lease.
func (r *operatorRun) awaitGrant(owner string) {
	r.t.Helper()
	before := r.ledger.count(owner)
	r.until("a grant to the "+owner+" holder", func() bool { return r.ledger.count(owner) > before })
}
