package api_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// With many unread listings, the node builds only the pages that fit in the budget. An active reader
// waits only until the stalled connections are evicted.
func TestUnreadPagesStayWithinTheBudget(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const budget, connections, records = 8 << 20, 20, 20
		perConn := testsize.Pick(100, 20)
		var built atomic.Int64
		n := startInBubble(t, eventlog.Limits{}, watch.Options{SendBudget: budget}, func(f *fakeNode) {
			for i := range records {
				f.records = append(f.records, lease.Record{Key: fmt.Sprintf("k%02d", i), Owner: "o", Epoch: 1, LeaseUntil: at(9_000_000), Attributes: map[string]string{"a": strings.Repeat("x", 4000)}})
			}
			f.afterList = func() { built.Add(1) }
		})
		request := &leasepb.ListRequest{PageSize: records}
		for range connections {
			_, conn := n.client()
			for range perConn {
				stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{}, leasepb.LeaseService_List_FullMethodName)
				require.NoError(t, err)
				require.NoError(t, stream.SendMsg(request))
			}
		}
		synctest.Wait()
		used := gauge(t, n.testNode, pendingBytes)
		if pages := built.Load(); used > budget || used < budget/2 || pages > budget/(4000*records) {
			t.Errorf("%d pages were built and %.0f of %d bytes are pending, want half to all of the budget used", pages, used, budget)
		}
		require.Positive(t, n.throttled()["send_budget"])
		client, _ := n.client()
		began := time.Now()
		for range 10 {
			page, err := client.List(testContext(t), request)
			if err != nil || len(page.GetLeases()) != records {
				t.Fatalf("List after %v: %d records, %v, want %d records", time.Since(began), len(page.GetLeases()), err, records)
			}
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("it took %v to read 10 pages, want at most 10s", took)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if used := gauge(t, n.testNode, pendingBytes); used > budget {
			t.Errorf("%.0f bytes are pending, want at most %d", used, budget)
		}
	})
}

// A page stops counting when it is read, canceled or rejected, or its connection closes.
func TestPagesReleaseTheirBudget(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, Attributes: map[string]string{"a": strings.Repeat("x", 4000)}}}
		})
		client, conn := n.client()
		for range 3 {
			if _, err := client.List(testContext(t), &leasepb.ListRequest{}); err != nil {
				t.Error(err)
			}
			if _, err := client.History(testContext(t), &leasepb.HistoryRequest{}); err != nil {
				t.Error(err)
			}
			if _, err := client.Waiters(testContext(t), &leasepb.WaitersRequest{Key: "k"}); err != nil {
				t.Error(err)
			}
			if _, err := client.List(testContext(t), &leasepb.ListRequest{PageSize: 5000}); err == nil {
				t.Error("List(PageSize: 5000) succeeded, want a rejection")
			}
		}
		synctest.Wait()
		if used := gauge(t, n.testNode, pendingBytes); used != 0 {
			t.Errorf("%.0f bytes are still counted, want 0", used)
		}
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{}, leasepb.LeaseService_List_FullMethodName)
		if err == nil {
			err = stream.SendMsg(&leasepb.ListRequest{})
		}
		require.NoError(t, err)
		_ = conn.Close()
		synctest.Wait()
		if used := gauge(t, n.testNode, pendingBytes); used != 0 {
			t.Errorf("%.0f bytes are counted after the client disconnected, want 0", used)
		}
	})
}
