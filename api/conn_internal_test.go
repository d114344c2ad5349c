package api

import (
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{ net.Conn }

func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

func TestHandshakesAreLimitedPerAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := connCredentials{limiters: admission.NewFlowLimiters(admission.NewThrottledCalls()), logger: hclog.NewNullLogger(), mismatches: &rate.Sometimes{}}
		pipe, _ := net.Pipe()
		var computing atomic.Int32
		for range runtime.GOMAXPROCS(0) + 1 {
			go func() {
				conn := &handshakeConn{Conn: endlessConn{pipe}}
				_ = c.handshake(t.Context(), conn, func() error {
					_, err := conn.Read([]byte{0})
					computing.Add(1)
					<-t.Context().Done()
					return err
				})
			}()
		}
		synctest.Wait()
		require.Equal(t, max(1, runtime.GOMAXPROCS(0)/2), int(computing.Load()))
	})
}
