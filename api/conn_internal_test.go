package api

import (
	"net"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{ net.Conn }

func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

func TestRenewedBatchesEarnReadCredit(t *testing.T) {
	renewal := []*leasepb.RenewRequest{{Key: make([]byte, 200), Owner: make([]byte, 36)}} // counts as 256 bytes
	for name, test := range map[string]struct{ batches, renewals, want int }{
		"no batch":     {0, 0, 0},
		"one batch":    {1, 32, 8 << 10},
		"two batches":  {2, 32, 16 << 10},
		"many batches": {100, 32, maxCredit},
		"large batch":  {1, 1000, maxCredit},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				budget, err := sendbudget.New(1<<20, hclog.NewNullLogger(), prometheus.NewRegistry())
				if err != nil {
					t.Fatal(err)
				}
				c := &clientConn{Conn: budget.Wrap(endlessConn{}, "client"), limiters: newFlowLimiters()}
				for range test.batches {
					c.noteRenewed(slices.Repeat(renewal, test.renewals))
				}
				if got := bytesBeforeYield(t, c); got != test.want {
					t.Errorf("read %d bytes without yielding, want %d", got, test.want)
				}
			})
		})
	}
}

// bytesBeforeYield reads from c while it holds all read slots, so that the first yield blocks.
func bytesBeforeYield(t *testing.T, c *clientConn) int {
	t.Helper()
	release, err := c.limiters.reads.Acquire(t.Context(), c.Client(), allSlots)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	total := 0
	go func() {
		for buffer := make([]byte, 32<<10); total < 2*maxCredit; {
			n, _ := c.Read(buffer)
			total += n
		}
	}()
	synctest.Wait()
	return total
}

func TestAnonymousConnIsNotReadDuringABlockedWrite(t *testing.T) {
	for _, admitted := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			server, client := net.Pipe()
			defer func() { _ = client.Close() }()
			c, read := newAnonymousConn(endlessConn{server}), make(chan struct{}, 1)
			if admitted {
				c.admit()
			}
			go func() { _, _ = c.Write([]byte{0}) }()
			synctest.Wait()
			go func() { _, _ = c.Read([]byte{0}); read <- struct{}{} }()
			synctest.Wait()
			if got := len(read) == 1; got != admitted {
				t.Errorf("admitted %v: read %v, want %[1]v", admitted, got)
			}
		})
	}
}
