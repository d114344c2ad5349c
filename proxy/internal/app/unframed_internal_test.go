package app

import (
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// scriptedConn fails its read with err, at the deadline if that is the error.
type scriptedConn struct {
	net.Conn
	err      error
	stalls   bool // the first read begins after its deadline
	deadline time.Time
	open     *int
}

func (c *scriptedConn) SetReadDeadline(t time.Time) error { c.deadline = t; return nil }

func (c *scriptedConn) Close() error { *c.open--; return nil }

func (c *scriptedConn) Read([]byte) (int, error) {
	if c.stalls {
		c.stalls = false
		return 0, os.ErrDeadlineExceeded
	}
	if c.err == os.ErrDeadlineExceeded {
		time.Sleep(time.Until(c.deadline))
	}
	return 0, c.err
}

func TestSurvivalCheckCutsOnlyForADeadServer(t *testing.T) {
	type attempt struct {
		dial, read error
		stalls     bool
	}
	timeout, refused := attempt{dial: context.DeadlineExceeded}, attempt{dial: syscall.ECONNREFUSED}
	for name, tt := range map[string]struct {
		attempts []attempt
		dead     bool
		takes    time.Duration
	}{
		"closes the connection":    {attempts: []attempt{{read: io.EOF}}},
		"resets it, and listens":   {attempts: []attempt{{read: syscall.ECONNRESET}, {}}},
		"is busy":                  {attempts: []attempt{{read: os.ErrDeadlineExceeded}}, takes: 100 * time.Millisecond},
		"has a full queue":         {attempts: []attempt{timeout, timeout}, takes: 200 * time.Millisecond},
		"proxy has no descriptors": {attempts: []attempt{{dial: syscall.EMFILE}}},
		"port has closed":          {attempts: []attempt{refused}, dead: true},
		"port closes last":         {attempts: []attempt{{read: syscall.ECONNRESET}, refused}, dead: true},
		"has exited":               {attempts: []attempt{{dial: ErrExited}}, dead: true},

		"proxy stalls in the dial": {attempts: []attempt{timeout, refused}, dead: true, takes: 100 * time.Millisecond},
		"proxy stalls in the read": {attempts: []attempt{{read: syscall.ECONNRESET, stalls: true}, refused}, dead: true},
		"proxy stalls after a reset": {
			attempts: []attempt{{read: syscall.ECONNRESET}, timeout, refused}, dead: true, takes: 100 * time.Millisecond,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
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
					return &scriptedConn{err: next.read, stalls: next.stalls, open: &open}, nil
				}, 64<<10)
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
