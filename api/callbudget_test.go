package api_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// The call budget limits the memory that a node spends on requests in progress.

// A call stream carries many calls on one gRPC stream. If it is full, the next message waits, and must count against
// the budget meanwhile. If the budget has no room for that message, the stream ends.
func TestCallBudgetCountsQueuedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const megabyte, metric = 1_000_000, "leasenode_call_bytes"
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) { f.callBudget = 96 << 20 })
		gate := blockProposals(n.testNode)
		_, n.public = n.client()
		stream := openCallStream(t, n.testNode)
		send := func(calls ...*streampb.Call) {
			require.NoError(t, stream.Send(&streampb.CallBatch{Calls: calls}))
			synctest.Wait()
		}
		renewal := &streampb.Call{Method: streampb.Method_METHOD_RENEW, Request: encodedRenewal(t)}
		padded := &streampb.Call{Method: renewal.Method, Request: renewal.Request, Traceparent: make([]byte, megabyte)}

		// A stream has at most 1,000 calls in progress. These fill it, because the gate blocks their proposals.
		send(slices.Repeat([]*streampb.Call{renewal}, 1000)...)
		admitted := gauge(t, n.testNode, metric)
		// wantMegabytes checks how much the budget counts beyond those renewals.
		wantMegabytes := func(want int) {
			t.Helper()
			synctest.Wait()
			if got := int(gauge(t, n.testNode, metric)-admitted) / megabyte; got != want {
				t.Errorf("%d large requests are counted, want %d", got, want)
			}
		}

		// A padded call counts while it waits, until one renewal completes and makes room for it.
		send(padded)
		wantMegabytes(1)
		gate.unblock <- struct{}{}
		require.NoError(t, errOf(stream.Recv()))
		wantMegabytes(0)

		// Use up the client's memory. Calls other than renewals share 72 MiB, of which one client gets four
		// fifths. An acquire counts twice its size, so 30 of them take 60 MB.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range 30 {
			go func() { _, _ = leasepb.NewLeaseServiceClient(n.public).Acquire(ctx, paddedAcquire(megabyte)) }()
		}
		wantMegabytes(60)

		// Another padded call does not fit, so the stream ends. Its other calls may yet be applied, so the error must
		// not claim that they were rejected.
		send(padded)
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		outcomeIsUnknown := strings.Contains(err.Error(), lease.ErrOutcomeUnknown.Error())
		if status.Code(err) == codes.ResourceExhausted || !outcomeIsUnknown {
			t.Errorf("Recv over budget = %v, want an unknown outcome", err)
		}
		cancel()
		synctest.Wait()
		if used := gauge(t, n.testNode, metric); used != 0 {
			t.Errorf("%.0f bytes are still counted, want 0", used)
		}
	})
}

// paddedAcquire returns a valid request with an unknown field of that size.
func paddedAcquire(size int) *leasepb.AcquireRequest {
	r := &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 10_000}
	tag := protowire.AppendTag(nil, 1000, protowire.BytesType)
	r.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, make([]byte, size)))
	return r
}

// One identity (a "flow") must not take the whole budget. Here the budget has 1 MiB for renewals and 3 MiB for other
// calls, and an identity gets four fifths of each. A call counts as about 16 KiB, so that is about 50 renewals or 150
// acquires.
//
// n.start sends calls as an identity, from a new address, and returns how many were admitted. Those never complete.
func TestCallBudgetRejectsLargestFlowFirst(t *testing.T) {
	for name, call := range map[string]tenantCall{"acquire": acquireCall, "poll": pollCall, "renew": renewCall} {
		onBothPorts(t, name, 4<<20, func(t *testing.T, n *tenants) {
			admitted := n.start("noisy", 300, call)
			if admitted < 40 || admitted > 160 || int(n.rejected.Load()) != 300-admitted {
				t.Errorf("%d calls are in progress, and %d were rejected, want 40 to 160 and the rest of 300",
					admitted, n.rejected.Load())
			}
			otherLoad := 300 - admitted
			if name == "renew" {
				otherLoad = 0 // rejected renewals must not hide an overload by renewals
			}
			n.locked(func() { require.Len(t, n.counted, otherLoad) })
			if n.start("noisy", 1, call) != 0 {
				t.Error("another replica got more memory")
			}
			if n.start("quiet", 5, call) != 5 {
				t.Error("another identity was rejected")
			}
			if name != "renew" && n.start("noisy", 5, renewCall) != 5 {
				t.Error("a flow's acquires took the memory of its renewals")
			}
		})
	}
}
