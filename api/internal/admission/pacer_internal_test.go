package admission

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{}

func (endlessConn) Client() string             { return "client" }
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
				var p Pacer
				for range test.batches {
					p.NoteRenewed(slices.Repeat(renewal, test.renewals))
				}
				if got := bytesBeforeYield(t, &p); got != test.want {
					t.Errorf("read %d bytes without yielding, want %d", got, test.want)
				}
			})
		})
	}
}

// bytesBeforeYield reads through p while it holds all read slots, so that the first yield blocks.
func bytesBeforeYield(t *testing.T, p *Pacer) int {
	t.Helper()
	limiters := NewFlowLimiters()
	release, err := limiters.reads.acquire(t.Context(), "client", allSlots)
	require.NoError(t, err)
	defer release()
	total := 0
	go func() {
		for buffer := make([]byte, 32<<10); total < 2*maxCredit; {
			n, _ := p.Read(endlessConn{}, limiters, buffer)
			total += n
		}
	}()
	synctest.Wait()
	return total
}
