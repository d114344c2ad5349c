package peer

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// n2 has lost its disk, and has found its cluster. n1 is at either its configured or its recorded address, and the
// other one leads to a cluster that would accept n2. n2 must ask n1, and must not join that other cluster.
func TestJoinAsksConfiguredAndRecordedAddresses(t *testing.T) {
	for current, stale := range map[string]string{"configured:1": "recorded:1", "recorded:1": "configured:1"} {
		t.Run(current, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n1, _ := offlinePair(t)
				found := n1.membership()
				found.Members = Table{{ID: "n1", Addr: "recorded:1"}}
				n2 := offlinePort(t, t.TempDir(), "n2")
				stranger := offlinePort(t, t.TempDir(), "n1")
				require.NoError(t, stranger.SetMembership(InitialMembership(tableOf(stranger, n2))))

				ports := map[string]*Port{current: n1, stale: stranger}
				n2.cfg.PeerAddr = "n2:1"
				n2.cfg.Seeds = []Member{{ID: "n1", Addr: "configured:1"}}
				n2.cfg.Dial = func(_ context.Context, addr string) (net.Conn, error) {
					port := ports[addr]
					if port == nil {
						return nil, syscall.ECONNREFUSED
					}
					if port == n1 {
						time.Sleep(joinInterval / 2) // the other cluster responds first
					}
					client, server := net.Pipe()
					port.wg.Go(func() { port.serveConn(server) })
					return socketLikePipe{client}, nil
				}

				ctx, cancel := context.WithTimeout(t.Context(), 3*joinInterval)
				defer cancel()
				_, err := Join(ctx, n2, found)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.Len(t, n1.Pending(), 1)
			})
		})
	}
}

func TestJoinAcceptsOnlyMembershipThatHasThisDirectory(t *testing.T) {
	n1, predecessor := offlinePair(t)
	n2 := offlinePort(t, t.TempDir(), "n2")
	added := n1.membership()
	added.Members = tableOf(n1, n2)
	for name, m := range map[string]Membership{
		"added":           added,
		"predecessor":     predecessor.membership(),
		"another cluster": InitialMembership(added.Members),
	} {
		j := &joiner{port: n2, logger: n2.cfg.Logger, stop: func() {}, logged: map[string]string{}}
		j.receive("n1:1", Handshake{Cluster: added.ClusterID(), Membership: &m, Issued: []Voucher{{}}})
		require.Equal(t, name == "added", j.accepted != nil, name)
	}
}
