package node

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

type dialedConn struct {
	net.Conn
	addr string
}

func (c dialedConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.addr))
}

// The dialer remembers the last address at which it has reached the peer "n1". It must use that address only if DNS
// does not respond promptly, and wait for DNS after all if that address refuses the connection. The steps share one
// dialer, so each starts with the address that the previous one has reached.
func TestPeerDialerFallsBackOnlyWhileDNSIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d peerDialer
		for _, step := range []struct {
			name    string
			delay   time.Duration // of each DNS lookup
			record  string        // the address that DNS has for the peer
			refuses string        // an address that refuses connections
			want    string        // the address that the dialer must reach
		}{
			{name: "first dial", record: "10.0.0.1:1", want: "10.0.0.1:1"},
			{name: "moved", record: "10.0.0.2:1", want: "10.0.0.2:1"},
			{name: "DNS down", delay: time.Hour, record: "10.0.0.9:1", want: "10.0.0.2:1"},
			{name: "moved, DNS slow", delay: 2 * time.Second, record: "10.0.0.3:1", refuses: "10.0.0.2:1", want: "10.0.0.3:1"},
		} {
			d.lookup = func(ctx context.Context, _ string) ([]string, error) {
				select {
				case <-ctx.Done():
				case <-time.After(step.delay):
				}
				return nil, ctx.Err()
			}
			d.connect = func(ctx context.Context, _, addr string) (net.Conn, error) {
				switch addr {
				case step.refuses:
					return nil, syscall.ECONNREFUSED
				case "n1:1": // dialing a name includes a lookup
					_, err := d.lookup(ctx, "n1")
					return dialedConn{addr: step.record}, err
				}
				return dialedConn{addr: addr}, nil
			}
			if conn, err := d.dial(t.Context(), "n1:1"); err != nil || conn.RemoteAddr().String() != step.want {
				t.Fatalf("%s: got %v, %v, want %s", step.name, conn, err, step.want)
			}
		}
	})
}

// DNS is always too slow for a dial, and the remembered address accepts connections. The dialer must give that
// address up if DNS lists another, and only then.
func TestPeerDialerFollowsSlowDNS(t *testing.T) {
	const remembered, resolved, delay = "10.0.0.1:1", "10.0.0.2:1", 2 * lookupTimeout
	for name, test := range map[string]struct {
		ips  []string
		err  error
		want string
	}{
		"moved":        {ips: []string{"10.0.0.2"}, want: resolved},
		"still listed": {ips: []string{"10.0.0.2", "10.0.0.1"}, want: remembered},
		"DNS down":     {err: &net.DNSError{IsTimeout: true}, want: remembered},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newPeerDialer()
				d.last.Store("n1:1", remembered)
				d.lookup = func(ctx context.Context, _ string) ([]string, error) {
					select {
					case <-ctx.Done():
						return nil, ctx.Err()
					case <-time.After(delay):
						return test.ips, test.err
					}
				}
				d.connect = func(_ context.Context, _, addr string) (net.Conn, error) {
					if addr == "n1:1" {
						addr = resolved
					}
					return dialedConn{addr: addr}, nil
				}
				var loop sync.WaitGroup
				t.Cleanup(loop.Wait)
				loop.Go(func() { d.recheckLoop(t.Context()) })

				for _, want := range []string{remembered, test.want} {
					conn, err := d.dial(t.Context(), "n1:1")
					require.NoError(t, err)
					require.Equal(t, want, conn.RemoteAddr().String())
					time.Sleep(2 * delay)
				}
			})
		})
	}
}
