package api_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/api/watch"
	"github.com/leasenode/leasenode/fsm/eventlog"
	"github.com/leasenode/leasenode/internal/bubble"
	"github.com/leasenode/leasenode/lease"
)

// One client has all its slots and turns in use, and sends large requests until the 9 MiB for queued
// requests are full.
func TestQueuedRequestsCountAgainstTheBudget(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const size, fit, metric = 1_000_000, 9, "leasenode_call_bytes"
		n := startInBubble(t, eventlog.Bounds{}, watch.Options{}, func(f *fakeNode) { f.callBudget = 72 << 20 })
		h := hold(n.running)
		_, n.public = n.client()
		stream := openCallStream(t, n.running)
		send := func(calls ...*leasepb.Call) {
			if err := stream.Send(&leasepb.CallBatch{Calls: calls}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		renewal := &leasepb.Call{Method: leasepb.Method_METHOD_RENEW, Request: encodedRenewal(t)}
		padded := &leasepb.Call{Method: renewal.Method, Request: renewal.Request, Traceparent: make([]byte, size)}
		send(slices.Repeat([]*leasepb.Call{renewal}, 1000)...)
		admitted := gauge(t, n.running, metric)
		wantQueued := func(want int) {
			t.Helper()
			synctest.Wait()
			if got := int(gauge(t, n.running, metric)-admitted) / size; got != want {
				t.Errorf("%d large requests are counted, want %d", got, want)
			}
		}
		send(padded)
		wantQueued(1)
		h.let <- struct{}{}
		if _, err := stream.Recv(); err != nil {
			t.Fatal(err)
		}
		wantQueued(0)

		errs := make(chan error, fit+1)
		for range fit + 1 {
			go func() {
				errs <- second(leasepb.NewLeaseServiceClient(n.public).Renew(t.Context(), &leasepb.RenewRequest{Key: make([]byte, size)}))
			}()
		}
		wantQueued(fit)
		if err := <-errs; status.Code(err) != codes.ResourceExhausted {
			t.Errorf("a request beyond the budget: %v", err)
		}

		send(padded)
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) == codes.ResourceExhausted || !strings.Contains(err.Error(), lease.ErrOutcomeUnknown.Error()) {
			t.Errorf("a stream with calls in progress ended with: %v", err)
		}
		synctest.Wait()
		if used := gauge(t, n.running, metric); used != 0 {
			t.Errorf("%.0f bytes are still counted", used)
		}
	})
}
