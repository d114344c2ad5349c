package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// writer acquires and releases a key of its own again and again.
type writer struct {
	key    string
	grants uint64 // acknowledged; the next one has to have the next epoch
	worst  time.Duration
	errs   []error
}

func (w *writer) run(ctx context.Context, c *client.Client) {
	pace := time.NewTicker(testsize.Pick(time.Millisecond, 200*time.Millisecond))
	defer pace.Stop()
	for ; ctx.Err() == nil; <-pace.C {
		began := time.Now()
		try, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		result, err := c.Acquire(try, lease.AcquireRequest{Key: w.key, Owner: "writer", TTL: time.Minute, RequestID: fmt.Sprintf("%s-%d", w.key, w.grants)})
		if err == nil {
			w.grants++
			if result.Record.Epoch != w.grants {
				err = fmt.Errorf("grant %d has epoch %d", w.grants, result.Record.Epoch)
			}
		}
		if err == nil {
			_, err = c.Release(try, lease.ReleaseRequest{Key: w.key, Owner: "writer", Epoch: w.grants})
		}
		cancel()
		w.worst = max(w.worst, time.Since(began))
		if err != nil {
			w.errs = append(w.errs, err)
			return
		}
	}
}

// All three nodes of a cluster are replaced by others, one after the other, while it is
// written to: every call succeeds, and no grant is lost.
func TestAllNodesAreReplacedUnderLoad(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long; make test-long runs it")
	}
	t.Parallel()
	c := startCluster(t, 3)
	var all []string
	for range 3 { // so that clients know where the new ones will be
		all = append(all, c.Reserve())
	}
	clients, err := client.Dial(append(all, c.APIs...))
	if err != nil {
		t.Fatal(err)
	}
	defer clients.Close()
	admin := c.dial()
	load, stop := context.WithCancel(context.Background())
	defer stop()
	writers := make([]writer, testsize.Pick(16, 4))
	var writing sync.WaitGroup
	for i := range writers {
		writers[i].key = fmt.Sprintf("k%d", i)
		writing.Go(func() { writers[i].run(load, clients) })
	}
	for i := range 3 {
		id := fmt.Sprintf("n%d", i+4)
		added := c.newcomerAt(id, all[i])
		c.pending(id)
		c.changeMember(admin, lease.MemberAdd, id)
		added()
		admin = c.dial()
		c.changeMember(admin, lease.MemberPromote, id)
		began := time.Now()
		c.changeMember(admin, lease.MemberRemove, c.Peers[i].ID)
		t.Logf("%s is replaced by %s; its removal took %v", c.Peers[i].ID, id, time.Since(began))
		_ = c.stopped(i)
		c.Stop(i)
	}
	stop()
	writing.Wait()
	worst, grants := time.Duration(0), uint64(0)
	for _, w := range writers {
		worst, grants = max(worst, w.worst), grants+w.grants
		result, err := clients.Get(c.within(time.Minute), lease.GetRequest{Key: w.key})
		if err != nil || result.Record.Epoch != w.grants || len(w.errs) > 0 {
			t.Errorf("%s: %d grants, and the cluster has %v, %v; %v", w.key, w.grants, result.Record, err, errors.Join(w.errs...))
		}
	}
	t.Logf("%d grants, none lost; an acquire and release took at most %v (a client may try an address where nobody answers yet)", grants, worst)
}
