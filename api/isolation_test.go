package api_test

import (
	"context"
	"crypto/tls"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// These tests check that one client cannot lock out the others. A node calls all the requests of one client a "flow".

// The node has 1 MiB of memory for calls, and each watch counts as 16 KiB, so 64 watches would take all of it. The
// flooder must be rejected before that. Another client can then still watch, and so can the flooder after closing one.
func TestWatchesAreLimitedPerFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) { f.callBudget = 1 << 20 })
		flooder, _ := n.client()
		other, _ := n.client()
		open := func(client leasepb.LeaseServiceClient) (context.CancelFunc, error) {
			stream, cancel := n.startWatch(client, &leasepb.WatchRequest{})
			_, err := stream.Recv()
			return cancel, err
		}
		closeFirst, err := open(flooder)
		for i := 0; i < 64 && err == nil; i++ {
			_, err = open(flooder)
		}
		wantCode(t, err, wire.Reads, lease.CodeExhausted)
		if _, err := open(other); err != nil {
			t.Errorf("Watch from another flow: %v", err)
		}
		closeFirst()
		synctest.Wait()
		if _, err := open(flooder); err != nil {
			t.Errorf("Watch after another has ended: %v", err)
		}
	})
}

// A hundred connections begin a TLS handshake and never finish it. Another from the same address must succeed
// before they time out.
func TestStalledHandshakesDoNotBlockTheirAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := nodeCertificate(t)
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) { n.Credentials = credentials.NewTLS(source.Server(nil, "h2")) })
		addr := addrOf(n.public)
		config := source.Client()
		config.NextProtos = []string{"h2"}
		config.ServerName = "127.0.0.1"
		for range 100 {
			conn := n.dial(t, addr)
			defer conn.Close()
			_ = conn.SetReadDeadline(time.Now()) // stalls after the ClientHello
			_ = tls.Client(conn, config).Handshake()
		}
		conn := n.dial(t, addr)
		require.NoError(t, conn.SetDeadline(time.Now().Add(8*time.Second))) // the others time out after 10 s
		require.NoError(t, tls.Client(conn, config).Handshake())
	})
}
