package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// authority is a directory with a CA and the certificates of all nodes and one client.
type authority struct {
	t   *testing.T
	dir string
}

// newAuthority creates a CA, with a certificate for each node and one named "client".
func (c *cluster) newAuthority() authority {
	c.T.Helper()
	a := authority{c.T, c.T.TempDir()}
	err := certs.CreateCA(a.dir, time.Now())
	for _, n := range c.Nodes {
		err = errors.Join(err, certs.Issue(a.dir, certs.Request{Name: n.ID, Hosts: []string{"127.0.0.1"}}, time.Now()))
	}
	err = errors.Join(err, certs.Issue(a.dir, certs.Request{Name: "client"}, time.Now()))
	require.NoError(c.T, err)
	return a
}

func (a authority) path(file string) string { return filepath.Join(a.dir, file) }

// options returns the TLS options of the client.
func (a authority) options() []client.Option {
	cert, key := certs.Paths(a.dir, "client")
	return []client.Option{client.WithTLS(client.TLSFiles{Cert: cert, Key: key, CA: a.path(certs.CAFile)})}
}

// flags returns the TLS flags of a node, for both ports.
func (a authority) flags(id string) []string {
	cert, key := certs.Paths(a.dir, id)
	ca := a.path(certs.CAFile)
	return []string{
		"--tls-cert", cert, "--tls-key", key, "--tls-ca", ca,
		"--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", ca,
	}
}

// replace overwrites file with the concatenation of the given files.
func (a authority) replace(file string, sources ...string) {
	a.t.Helper()
	var text []byte
	for _, path := range sources {
		part, err := os.ReadFile(path)
		require.NoError(a.t, err)
		text = append(text, part...)
	}
	require.NoError(a.t, atomicfile.Write(a.path(file), text, 0o600))
}

// copyFrom installs the certificates of other, and trusts its CA and the CA files in others.
func (a authority) copyFrom(other authority, others ...string) {
	a.t.Helper()
	for _, name := range []string{"n1", "n2", "n3", "client"} {
		cert, key := certs.Paths("", name)
		a.replace(key, other.path(key)) // first: the key is read with the certificate
		a.replace(cert, other.path(cert))
	}
	a.replace(certs.CAFile, append(others, other.path(certs.CAFile))...)
}

// renewals are clients that renew continuously, each over its own connections.
type renewals struct {
	stop   context.CancelFunc
	wg     sync.WaitGroup
	counts []atomic.Int64
}

// startRenewals starts n clients that each keep renewing one lease. A failed renewal fails the
// test.
func (c *cluster) startRenewals(n int) *renewals {
	c.T.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	r := &renewals{stop: cancel, counts: make([]atomic.Int64, n)}
	c.T.Cleanup(r.end)
	for i := range n {
		store := c.Dial()
		key := fmt.Sprint("k/", i)
		owner := fmt.Sprint("o-", i)
		granted, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour, RequestID: key})
		require.NoError(c.T, err)
		r.wg.Go(func() {
			// leave CPU time for the nodes
			pace := time.NewTicker(testsize.Pick(10*time.Millisecond, 100*time.Millisecond))
			defer pace.Stop()
			for ctx.Err() == nil {
				<-pace.C
				call, cancel := context.WithTimeout(ctx, time.Minute)
				_, err := store.Renew(call, lease.RenewRequest{
					Key:   key,
					Owner: owner,
					Epoch: granted.Record.Epoch,
					TTL:   time.Hour,
				})
				cancel()
				if err != nil && ctx.Err() == nil {
					c.T.Errorf("Renew() = %v, want nil", err)
					return
				}
				r.counts[i].Add(1)
			}
		})
	}
	return r
}

func (r *renewals) end() {
	r.stop()
	r.wg.Wait()
}

// await waits until each client has renewed its lease twice: one renewal may have begun before.
func (r *renewals) await(c *cluster) {
	c.T.Helper()
	before := make([]int64, len(r.counts))
	for i := range r.counts {
		before[i] = r.counts[i].Load()
	}
	c.Eventually("all clients renew their leases", func(context.Context) bool {
		for i := range r.counts {
			if r.counts[i].Load() < before[i]+2 {
				return c.T.Failed() // after a failed renewal, there is no point in waiting
			}
		}
		return true
	})
}

// rotateLeader transfers leadership to each node in turn, which opens new peer connections.
func (c *cluster) rotateLeader() {
	c.T.Helper()
	operator := c.Dial()
	for _, n := range c.Nodes {
		c.Eventually(n.ID+" leads", func(ctx context.Context) bool {
			_ = operator.ChangeMember(ctx, lease.MemberChange{Action: lease.MemberTransfer, ID: n.ID})
			status, err := operator.Status(ctx)
			return err == nil && status.Leader == n.ID
		})
	}
}

// The client and peer CAs and all certificates are rotated on disk. No renewal fails, and every old connection
// is closed.
func TestCARotationDoesNotInterruptRenewals(t *testing.T) {
	c := newCluster(t, 3)
	former := c.newAuthority()
	next := c.newAuthority()
	used := c.newAuthority() // the files that nodes and clients load
	used.copyFrom(former)
	c.Options = used.options()
	c.Flags = func(node int) []string { return used.flags(c.Nodes[node].ID) }
	c.StartAll()
	c.AwaitServing()
	r := c.startRenewals(testsize.Pick(32, 3))

	trustBoth := func() { used.replace(certs.CAFile, former.path(certs.CAFile), next.path(certs.CAFile)) }
	replaceCertificates := func() { used.copyFrom(next, former.path(certs.CAFile)) }
	trustOnlyNext := func() { used.replace(certs.CAFile, next.path(certs.CAFile)) }
	for _, step := range []func(){trustBoth, replaceCertificates, trustOnlyNext} {
		step()
		time.Sleep(1100 * time.Millisecond) // exceeds the reload interval
		c.rotateLeader()
		r.await(c)
	}
	c.Eventually("the connections of the former CA are closed", func(context.Context) bool {
		logs := c.Run(0).Output() + c.Run(1).Output() + c.Run(2).Output() // either side may be first
		return strings.Contains(logs, "no longer trusted: certificate=client") &&
			strings.Contains(logs, "no longer trusted: certificate=peer")
	})
	r.await(c)

	// The nodes can also start with the new files.
	for node := range c.Nodes {
		c.Restart(node)
		r.await(c)
	}
	r.end()

	// A client trusts the new CA, but still has its old certificate. The nodes must reject it.
	former.replace(certs.CAFile, next.path(certs.CAFile))
	c.Options = former.options()
	// The node sends a TLS alert and closes the connection. The client may see the close first.
	c.Eventually("a client of the old CA gets a certificate error", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := c.Dial().Get(ctx, lease.GetRequest{Key: "k"})
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Fatalf("Get() with a certificate of the old CA = %v, want ErrUnavailable", err)
		}
		return strings.Contains(err.Error(), "certificate")
	})
}
