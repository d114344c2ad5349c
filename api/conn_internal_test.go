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
