//go:build unix

package smoke_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/lease"
)

var binaries proctest.Binaries

func TestMain(m *testing.M) {
	code := m.Run()
	if err := binaries.Remove(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = max(code, 1)
	}
	os.Exit(code)
}

func TestCrashesKeepTheOwner(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, binaries.Leasenode(t), 3)
	c := cluster.Dial()
	ctx := t.Context()
	_, err := c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "a", TTL: time.Hour})
	require.NoError(t, err)

	leader := cluster.Leader()
	cluster.Kill(leader)
	cluster.Eventually("the owner renews its lease", func(ctx context.Context) bool {
		_, err := c.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "a", Epoch: 1, TTL: time.Hour})
		return err == nil
	})
	rival := lease.AcquireRequest{Key: "k", Owner: "b", TTL: time.Hour}
	_, err = c.Acquire(ctx, rival)
	require.Equal(t, lease.CodeHeld, lease.CodeOf(err))

	_, err = c.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "a", Epoch: 1})
	require.NoError(t, err)
	next, err := c.Acquire(ctx, rival)
	require.NoError(t, err)
	require.EqualValues(t, 2, next.Record.Epoch)

	// The former leader catches up from its own disk, and then all nodes crash at once.
	cluster.Start(leader)
	cluster.AwaitAgreement()
	cluster.KillAll()
	cluster.StartAll()
	cluster.AwaitServing()
	_, err = c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "a", TTL: time.Hour})
	held, ok := errors.AsType[*lease.HeldError](err)
	require.True(t, ok, "%v", err)
	require.Equal(t, "b", held.Record.Owner)
	require.EqualValues(t, 2, held.Record.Epoch)
}

func TestTenantFailsOverWithItsDatabase(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, binaries.Leasenode(t), 3)
	operator := cluster.Dial()
	store := memdir.New(t)
	a := startReplica(cluster, store)
	require.Contains(t, a.count(), "epoch 1 request 1\n")
	b := startReplica(cluster, store)
	require.Contains(t, b.count(), "epoch 1 request 2\n")

	// Unlike a shutdown, a crash leaves no chance to upload. The eviction stands in for the expiry of the long lease.
	require.NoError(t, a.proxy.Process.Kill())
	_ = a.proxy.Wait()
	cluster.Eventually("the key is free", func(ctx context.Context) bool {
		_, err := operator.Evict(ctx, lease.EvictRequest{Key: "demo/acme", Epoch: 1, Mode: lease.EvictNow})
		return err == nil
	})
	require.Contains(t, b.count(), "epoch 2 request 3\n")
}

// replica is a proxy with the demo application, which counts a tenant's requests in its database.
type replica struct {
	cluster *clustertest.Cluster
	addr    string
	proxy   *exec.Cmd
}

func startReplica(cluster *clustertest.Cluster, store string) replica {
	t := cluster.T
	addr := cluster.FreeAddr()
	proxy := exec.CommandContext(t.Context(), cluster.Binary, "proxy", "--service", "demo", "--key", "/tenants/{key}/",
		"--endpoints", strings.Join(cluster.Endpoints(), ","), "--listen", addr, "--upstream", cluster.FreeAddr(),
		"--sqlite", store, "--ttl", "1h", "--hang-timeout", "1h", "--sqlite-timeout", "1h", "--", binaries.Demo(t))
	proxy.Env = append(os.Environ(), "TMPDIR="+memdir.New(t)) // replicas share only the store
	var log logtest.Buffer
	proxy.Stderr = &log
	require.NoError(t, proxy.Start())
	t.Cleanup(func() {
		_ = proxy.Wait()
		t.Log(log.String())
	})
	return replica{cluster, addr, proxy}
}

// count waits until the replica serves the tenant, and then sends one request that writes.
func (r replica) count() string {
	r.cluster.Eventually("the tenant is served", func(ctx context.Context) bool {
		return strings.HasPrefix(r.get(ctx, "/tenants/acme/owner"), "200 ")
	})
	return r.get(r.cluster.T.Context(), "/tenants/acme/")
}

// get returns "STATUS BODY", or the text of an error.
func (r replica) get(ctx context.Context, path string) string {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.addr+path, nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}
