package api_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// recordBytes is roughly the size of a record that has bulkyAttributes.
const recordBytes = 4000

func bulkyAttributes() map[string]string {
	return map[string]string{"a": strings.Repeat("x", recordBytes)}
}

// listWithoutReading requests a page, and never reads the response.
func listWithoutReading(t *testing.T, conn *grpc.ClientConn, request *leasepb.ListRequest) {
	t.Helper()
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{}, leasepb.LeaseService_List_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(request))
}

// With many unread listings, the node builds only the pages that fit in the budget. An active reader
// waits only until the stalled connections are evicted.
func TestUnreadPagesStayWithinTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			budget      = 8 << 20
			connections = 20
			records     = 20
			pageBytes   = records * recordBytes
		)
		perConn := testsize.Pick(100, 20)
		var built atomic.Int64
		n := startInBubble(t, eventlog.Limits{}, watch.Options{SendBudget: budget}, func(f *fakeNode) {
			for i := range records {
				f.records = append(f.records, lease.Record{
					Key: fmt.Sprintf("k%02d", i), Owner: "o", Epoch: 1, LeaseUntil: at(9_000_000), Attributes: bulkyAttributes(),
				})
			}
			f.afterList = func() { built.Add(1) }
		})

		// Stalled clients request far more pages than fit.
		request := &leasepb.ListRequest{PageSize: records}
		for range connections {
			_, conn := n.client()
			for range perConn {
				listWithoutReading(t, conn, request)
			}
		}
		synctest.Wait()
		used := gauge(t, n.testNode, pendingBytes)
		assert.LessOrEqual(t, used, float64(budget), "pending bytes")
		assert.GreaterOrEqual(t, used, float64(budget/2), "pending bytes")
		assert.LessOrEqual(t, built.Load(), int64(budget/pageBytes), "pages built")
		require.Positive(t, n.throttled(t)["send_budget"])

		// A client that reads its pages is still served.
		client, _ := n.client()
		began := time.Now()
		for range 10 {
			page, err := client.List(testContext(t), request)
			require.NoError(t, err, "after %v", time.Since(began))
			require.Len(t, page.GetLeases(), records)
		}
		assert.LessOrEqual(t, time.Since(began), 10*time.Second, "time to read 10 pages")

		time.Sleep(time.Minute)
		synctest.Wait()
		assert.LessOrEqual(t, gauge(t, n.testNode, pendingBytes), float64(budget), "pending bytes a minute later")
	})
}

// A page stops counting when it is read, canceled or rejected, or its connection closes.
func TestPagesReleaseTheirBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 1, Attributes: bulkyAttributes()}}
		})
		client, conn := n.client()
		for range 3 {
			assert.NoError(t, errOf(client.List(testContext(t), &leasepb.ListRequest{})))
			assert.NoError(t, errOf(client.History(testContext(t), &leasepb.HistoryRequest{})))
			assert.NoError(t, errOf(client.Waiters(testContext(t), &leasepb.WaitersRequest{Key: "k"})))
			tooLarge := &leasepb.ListRequest{PageSize: 5000}
			assert.Error(t, errOf(client.List(testContext(t), tooLarge)))
		}
		synctest.Wait()
		assert.Zero(t, gauge(t, n.testNode, pendingBytes), "pending bytes after the responses were read")

		listWithoutReading(t, conn, &leasepb.ListRequest{})
		_ = conn.Close()
		synctest.Wait()
		assert.Zero(t, gauge(t, n.testNode, pendingBytes), "pending bytes after the client disconnected")
	})
}
