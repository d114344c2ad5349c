package proxy

import (
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// scriptedConn fails its read with err, at the deadline if that is the error.
type scriptedConn struct {
	net.Conn
	err      error
	deadline time.Time
	open     *int
}

func (c *scriptedConn) SetReadDeadline(t time.Time) error { c.deadline = t; return nil }

func (c *scriptedConn) Close() error { *c.open--; return nil }

func (c *scriptedConn) Read([]byte) (int, error) {
	if c.err == os.ErrDeadlineExceeded {
		time.Sleep(time.Until(c.deadline))
	}
	return 0, c.err
}

func TestSurvivalCheckCutsOnlyForADeadServer(t *testing.T) {
	type attempt struct{ dial, read error }
	for name, tt := range map[string]struct {
		attempts []attempt
		dead     bool
		takes    time.Duration
	}{
		"closes the connection":    {attempts: []attempt{{read: io.EOF}}},
		"resets it, and listens":   {attempts: []attempt{{read: syscall.ECONNRESET}, {}}},
		"is busy":                  {attempts: []attempt{{read: os.ErrDeadlineExceeded}}, takes: 100 * time.Millisecond},
		"has a full queue":         {attempts: []attempt{{dial: context.DeadlineExceeded}}, takes: 100 * time.Millisecond},
		"proxy has no descriptors": {attempts: []attempt{{dial: syscall.EMFILE}}},
		"port has closed":          {attempts: []attempt{{dial: syscall.ECONNREFUSED}}, dead: true},
		"port closes last":         {attempts: []attempt{{read: syscall.ECONNRESET}, {dial: syscall.ECONNREFUSED}}, dead: true},
		"has exited":               {attempts: []attempt{{dial: errExited}}, dead: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				left, open := tt.attempts, 0
				u := newUpstream(func(ctx context.Context, _, _ string) (net.Conn, error) {
					next := left[0]
					left = left[1:]
					if next.dial == context.DeadlineExceeded {
						<-ctx.Done()
					}
					if next.dial != nil {
						return nil, next.dial
					}
					open++
					return &scriptedConn{err: next.read, open: &open}, nil
				})
				began := time.Now()
				err := u.checkSurvival(t.Context(), "app:80")
				require.Equal(t, tt.dead, err != nil, "%v", err)
				require.Equal(t, tt.takes, time.Since(began))
				require.Empty(t, left)
				require.Zero(t, open)
			})
		})
	}
}
