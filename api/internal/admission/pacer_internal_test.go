package admission

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{}

func (endlessConn) Client() string             { return "client" }
func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

func TestPacerYieldsAfterLargeRead(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		limiters := NewFlowLimiters(NewThrottledCalls())
		release, err := limiters.reads.acquire(t.Context(), "client", allSlots) // blocks a yield
		require.NoError(t, err)
		read := make(chan int, 1)
		go func() {
			n, _ := new(Pacer).Read(endlessConn{}, limiters, make([]byte, 32<<10))
			read <- n
		}()
		synctest.Wait()
		require.Empty(t, read, "the read did not yield")
		release()
		require.Equal(t, pacedBytes, <-read)
	})
}
