package client_test

import (
	"context"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The dialer receives endpoints and leader hints verbatim, without name resolution.
func TestWithDialerReceivesUnresolvedAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		leader, follower := nodes[0], nodes[1]
		named := map[string]string{"follower.invalid:1": follower.addr, "leader.invalid:2": leader.addr}
		follower.set(func() { follower.leader.APIAddr = "leader.invalid:2" })
		leader.set(func() { leader.leader.APIAddr = "leader.invalid:2" })
		var mu sync.Mutex
		var dialed []string
		c, err := client.Dial([]string{"follower.invalid:1"}, rarelyHedge(), client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			mu.Lock()
			dialed = append(dialed, addr)
			mu.Unlock()
			return network.Dial(ctx, "tcp", named[addr])
		}))
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		mustAcquire(t, c, acquireK)
		_, err = c.Renew(timeoutContext(t, long), lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
		require.NoError(t, err)
		mu.Lock()
		defer mu.Unlock()
		if want := []string{"follower.invalid:1", "leader.invalid:2"}; !slices.Equal(slices.Compact(dialed), want) {
			t.Errorf("dialed %v, want %v", dialed, want)
		}
		if leader.count() == 0 {
			t.Error("the client did not follow the leader hint")
		}
	})
}

// The client's bundle verifies the nodes, which may trust another CA for clients.
func TestRenewedCertificateFromAnotherCAIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issue := func() client.TLSFiles {
			dir := t.TempDir()
			require.NoError(t, certs.CreateCA(dir, time.Now()))
			require.NoError(t, certs.Issue(dir, certs.Request{Name: "client"}, time.Now()))
			cert, key := certs.Paths(dir, "client")
			return client.TLSFiles{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}
		}
		hangUp := func(context.Context, string) (net.Conn, error) {
			conn, node := net.Pipe()
			return conn, node.Close()
		}
		var log logtest.Buffer
		files, renewed := issue(), issue()
		c := dialWith(t, hangUp, []string{testAddr}, client.WithTLS(files), client.WithLogger(logTo(&log)))

		require.NoError(t, os.Rename(renewed.Cert, files.Cert))
		require.NoError(t, os.Rename(renewed.Key, files.Key))
		// The real clock may not have advanced since the first file was written.
		require.NoError(t, os.Chtimes(files.Cert, time.Now(), time.Now()))
		_, err := c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k"}) // handshakes read the files
		wantCode(t, "get", err, lease.CodeUnavailable)
		wantLogged(t, &log, 0, "TLS reload failed")
		wantLogged(t, &log, 1, "is in use, but may be rejected")

		require.NoError(t, os.WriteFile(files.Cert, nil, 0o600))
		_, err = c.Get(timeoutContext(t, long), lease.GetRequest{Key: "k"})
		wantCode(t, "get", err, lease.CodeUnavailable)
		wantLogged(t, &log, 1, `msg="TLS reload failed"`)
	})
}

// A load balancer closes a connection if the node that it has chosen is down. A node that requires TLS closes them all.
func TestFailFastRetriesClosedConnections(t *testing.T) {
	get := func(t *testing.T, endpoints []string, closes int64) error {
		listener := bufconn.Listen(1 << 16)
		serveNode(t, listener, &backend{id: "a", addr: endpoints[0], store: leasetest.NewMemory(holder.NewClock())})
		var dials atomic.Int64
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			if dials.Add(1) > closes {
				return listener.DialContext(ctx)
			}
			conn, _ := net.Pipe()
			return closedByPeer{conn}, nil
		}
		c, err := client.Dial(endpoints, client.WithFailFast(), client.WithDialer(dial))
		require.NoError(t, err)
		defer func() { _ = c.Close() }()
		began := time.Now()
		_, err = c.Get(timeoutContext(t, time.Minute), lease.GetRequest{Key: "k"})
		require.Less(t, time.Since(began), time.Second)
		return err
	}
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, get(t, []string{"balancer:1"}, 5))
		for _, endpoints := range [][]string{{"a:1"}, {"a:1", "b:1", "c:1", "d:1", "e:1"}} {
			require.ErrorContains(t, get(t, endpoints, math.MaxInt64), "may require TLS")
		}
	})
}

// closedByPeer is a connection whose peer closes it without a response.
type closedByPeer struct{ net.Conn }

func (closedByPeer) Read([]byte) (int, error)    { return 0, io.EOF }
func (closedByPeer) Write(b []byte) (int, error) { return len(b), nil }
