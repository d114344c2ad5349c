package client

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
)

func TestStandingConnectionsAreCheckedOnlyAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(1 << 16)
		server := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}))
		var serving sync.WaitGroup
		defer serving.Wait()
		defer server.Stop()
		serving.Go(func() { _ = server.Serve(listener) })
		var sockets sync.Map
		client, err := Dial([]string{"n1:1", "n2:1"}, WithFixedEndpoints(), WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			socket, err := listener.DialContext(ctx)
			sockets.Store(addr, socket)
			return socket, err
		}))
		require.NoError(t, err)
		defer client.Close()
		c := client.conns

		locked := func(f func()) {
			c.mu.Lock()
			defer c.mu.Unlock()
			f()
		}
		// after makes a change to a client that has long been at rest, and allows one pass.
		after := func(name string, change func(), standing int) {
			time.Sleep(time.Minute)
			change()
			time.Sleep(maxPassInterval)
			synctest.Wait()
			count := 0
			locked(func() {
				for l := range c.links {
					if l.authenticated && l.state() == linkReady && !l.avoided {
						count++
					}
				}
			})
			require.Equal(t, standing, count, name)
		}
		first := func() (l *link) {
			locked(func() { l = c.current["n1:1"][0] })
			return l
		}
		after("nothing is held", func() {}, 0)
		after("a lease is held", c.stand, 2)
		after("a connection breaks", func() {
			socket, _ := sockets.Load("n2:1")
			require.NoError(t, socket.(net.Conn).Close())
		}, 2)
		watch, err := c.useLong("n1:1", payment{})
		require.NoError(t, err)
		trial, err := c.dialTrial("n1:1")
		require.NoError(t, err)
		after("a new link breaks while a watch keeps the former open", func() {
			locked(func() { c.replaceLocked(0, trial) })
			socket, _ := sockets.Load("n1:1")
			require.NoError(t, socket.(net.Conn).Close())
		}, 2)
		c.release(watch)
		after("a member joins", func() { c.setMembers([]*leasepb.Member{{Id: "n3", ApiAddr: "n3:1"}}) }, 3)
		after("it leaves", func() { c.setMembers([]*leasepb.Member{{Id: "n1", ApiAddr: "n1:1"}}) }, 2)
		after("a call fails", func() { c.noteFailure(first(), context.DeadlineExceeded) }, 2)
		after("many wait", func() {
			c.longRunning.Store(sharedLongCalls + 1)
			u, err := c.useLong("n1:1", payment{})
			require.NoError(t, err)
			c.release(u)
		}, 4)
		after("none waits", func() { c.longRunning.Store(0) }, 2)
		after("nothing tells of a change, so no pass finds it", func() {
			l := first()
			locked(func() { l.authenticated = false })
		}, 1)
	})
}
