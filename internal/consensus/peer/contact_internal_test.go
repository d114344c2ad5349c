package peer

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestProgressReportsReuseConnection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n1, n2 := offlinePair(t)
		require.NoError(t, n2.authenticate(n1.newHandshake(PurposeProbe)))
		var applied atomic.Uint64
		dialed := make(chan net.Conn, 10)
		n1.cfg.Applied, n1.cfg.AddrOf = applied.Load, func(string) (string, bool) { return "n2:1", true }
		n1.cfg.Dial = func(context.Context, string) (net.Conn, error) {
			client, server := net.Pipe()
			n2.wg.Go(func() { n2.serveConn(server) })
			dialed <- server
			return client, nil
		}
		require.NoError(t, n1.Contact(t.Context()))
		time.Sleep(contactInterval / 2)
		for range 2 {
			for range 5 {
				want := applied.Add(1)
				time.Sleep(contactInterval)
				require.Equal(t, want, n2.cfg.Identity.lastStart("n1").Progress)
			}
			require.Len(t, dialed, 1)
			require.NoError(t, (<-dialed).Close()) // must not delay the next report
		}
	})
}
