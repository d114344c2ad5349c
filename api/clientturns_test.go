package api_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/api/watch"
	"github.com/leasenode/leasenode/fsm/eventlog"
	"github.com/leasenode/leasenode/internal/bubble"
	"github.com/leasenode/leasenode/lease"
)

// TestAClientThatFloodsANodeWaitsForItself has one client with a thousand acquires next to another
// one, which is served at once.
func TestAClientThatFloodsANodeWaitsForItself(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const calls, served = 1000, 32
		n := startInBubble(t, eventlog.Bounds{}, watch.Options{}, func(*fakeNode) {})
		h := hold(n.running)
		flood, _ := n.client()
		other, _ := n.client()
		ended := make(chan error, calls+1)
		renew := func() {
			_, err := other.Renew(t.Context(), renewal("k"))
			ended <- err
		}
		go renew()
		synctest.Wait()
		<-h.begun
		for range calls {
			go func() {
				_, err := flood.Acquire(t.Context(), &leasepb.AcquireRequest{Key: []byte("k"), Owner: []byte("o"), TtlMs: 1000, Attributes: pairs(1, "n", strings.Repeat("v", 2000))})
				ended <- err
			}()
		}
		synctest.Wait()
		if got := len(h.begun); got != served {
			t.Errorf("%d calls of the client are served next to another one, want %d", got, served)
		}
		// What is not read takes up nothing at the node.
		if waiting := gauge(t, n.running, "leasenode_throttled_calls"); waiting < 100 || waiting > calls/2 {
			t.Errorf("%v calls wait at the node", waiting)
		}
		go renew()
		synctest.Wait()
		if got := len(h.begun); got != served+1 {
			t.Error("the other client has to wait")
		}
		time.Sleep(time.Minute / 4) // in which nobody else calls
		close(h.let)
		for range calls + 2 {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
	})
}

// TestAClientThatWaitsKeepsItsPlace holds that the next poll of an acquire that waits for its key does
// not wait for other calls of its client.
func TestAClientThatWaitsKeepsItsPlace(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Bounds{}, watch.Options{}, func(f *fakeNode) {
			f.wait = func(context.Context, lease.Poll) (lease.Answer, error) { return lease.Answer{}, nil }
		})
		h := hold(n.running)
		client, _ := n.client()
		other, _ := n.client()
		acquire := &leasepb.AcquireRequest{Key: []byte("k"), Owner: []byte("o"), TtlMs: 10_000}
		begin := func(from leasepb.LeaseServiceClient, r *leasepb.AcquireRequest) <-chan error {
			ended := make(chan error, 1)
			go func() { _, err := from.Acquire(t.Context(), r); ended <- err }()
			return ended
		}
		begin(other, acquire)
		synctest.Wait()
		for range 50 {
			begin(client, acquire)
		}
		synctest.Wait()
		if gauge(t, n.running, "leasenode_throttled_calls") == 0 {
			t.Fatal("no call of the client waits for its turn")
		}
		poll := begin(client, &leasepb.AcquireRequest{Key: []byte("q"), Owner: []byte("o"), TtlMs: 10_000, RequestId: []byte("r"), WaitMs: 100, WaitedMs: 100})
		synctest.Wait()
		select {
		case <-poll:
		default:
			t.Error("the next poll waits for its turn")
		}
		close(h.let)
	})
}

// TestAClientThatIsAloneHasTheLeaderForItself holds that the bound costs nothing where it is for
// nobody.
func TestAClientThatIsAloneHasTheLeaderForItself(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const calls = 500
		n := startInBubble(t, eventlog.Bounds{}, watch.Options{}, func(*fakeNode) {})
		h := hold(n.running)
		client, _ := n.client()
		for range calls {
			go func() {
				_, _ = client.Acquire(t.Context(), &leasepb.AcquireRequest{Key: []byte("k"), Owner: []byte("o"), TtlMs: 1000})
			}()
		}
		time.Sleep(2 * time.Second)
		if got := len(h.begun); got != calls {
			t.Errorf("%d of %d calls are served", got, calls)
		}
		close(h.let)
	})
}
