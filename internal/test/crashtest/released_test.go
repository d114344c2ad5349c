package crashtest_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

const repository = "../../.."

// The latest release, and the version that its nodes report. Earlier ones are covered by their golden data.
const (
	releasedCommit  = "087b676f7c4bbe0b0f44edf39c82e06a208c4e01"
	releasedVersion = "0.2.0-dev+087b676f"
)

// Two binaries from one tree agree on every format, even on one that has changed by accident. So this builds the
// latest release from its own commit.
func TestReleasesStayCompatible(t *testing.T) {
	testsize.Full(t, "compiles the release")
	out, err := exec.Command("git", "-C", repository, "rev-parse", "--is-shallow-repository", "--show-prefix").Output()
	if err != nil || strings.TrimSpace(string(out)) != "false" {
		t.Skip("needs a clone with its whole history")
	}
	old, current := buildCommit(t, releasedCommit), binaries.Leasenode(t)
	t.Run("stored data", func(t *testing.T) { testStoredData(t, old, current) })
	t.Run("mixed nodes", func(t *testing.T) { testMixedNodes(t, old, current) })
	t.Run("mixed proxies", func(t *testing.T) { testMixedProxies(t, old, current) })
	t.Run("priorities of nodes", func(t *testing.T) { testMixedNodePriorities(t, old, current) })
	t.Run("priorities of proxies", func(t *testing.T) { testMixedProxyPriorities(t, old, current) })
}

// buildCommit returns the leasenode binary of a commit of this repository.
func buildCommit(t *testing.T, commit string) string {
	dir := t.TempDir()
	archive := filepath.Join(dir, "source.tar")
	mustRun(t, "git", "-C", repository, "archive", "--output", archive, commit)
	mustRun(t, "tar", "-x", "-f", archive, "-C", dir)
	mustRun(t, "go", "build", "-C", dir, "-buildvcs=false", "-ldflags=-X main.commit="+commit, "-o", "bin/", "./cmd/leasenode")
	return filepath.Join(dir, "bin", "leasenode")
}

func mustRun(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", program, args, out)
	return string(out)
}

// The old binary's nodes and proxy are killed. The current one must find everything in their files.
func testStoredData(t *testing.T, old, current string) {
	t.Parallel()
	c := newSnapshottingCluster(t, old)
	c.StartAll()
	c.AwaitServing()
	store := memdir.New(t)
	first := c.startProxy(old, store)
	first.requireCount("acme", 1)
	first.requireCount("acme", 2)
	first.requireCount("globex", 1)
	c.grantSome()
	c.fillLog()
	load := c.startLoad("logged", 2) // these follow the snapshot
	load.waitFor(10)
	acked := load.end()
	require.NoError(t, first.Kill())
	backup, records, history := c.backUpAndKill()

	mustRun(t, current, "check", c.Nodes[0].DataDir, c.Nodes[1].DataDir, c.Nodes[2].DataDir)
	c.Binary = current
	for i, n := range c.Nodes {
		snapshots, _ := filepath.Glob(filepath.Join(n.DataDir, "snapshots", "*", "meta.json"))
		require.NotEmpty(t, snapshots)
		c.Start(i)
	}
	c.AwaitAgreement()
	c.checkDurable(acked)
	gotRecords, gotHistory := c.contents()
	require.Equal(t, records, gotRecords)
	require.Equal(t, history, gotHistory)

	mustRun(t, current, "database", "export", "demo/acme", filepath.Join(t.TempDir(), "acme.db"), "--sqlite", store)
	second := c.startProxy(current, store)
	second.requireCount("acme", 3)
	second.requireCount("globex", 2)
	require.NoError(t, second.Kill())
	c.KillAll()

	restored := newCluster(t, 1)
	restored.Start(0)
	restored.run(current, "init", "--restore", backup, "--no-holders-left")
	gotRecords, _ = restored.contents()
	require.Len(t, gotRecords, len(records))
	for key, want := range records {
		require.Equal(t, want.Owner, gotRecords[key].Owner, key)
		require.Equal(t, want.Attributes, gotRecords[key].Attributes, key)
		require.Greater(t, gotRecords[key].Epoch, want.Epoch, key)
	}
}

// backUpAndKill returns the path of a backup and the cluster's contents, and kills the nodes. Each node is left with
// an acknowledged grant that is only in its journal.
func (c *cluster) backUpAndKill() (backup string, records map[string]lease.Record, history []lease.HistoryEntry) {
	for attempt := range 5 { // a node may just then move its journal into raft.db
		key := fmt.Sprint("last-grant-", attempt)
		c.run(c.Binary, "acquire", key, "--owner", "o", "--ttl", "1h")
		backup = filepath.Join(c.T.TempDir(), "old.backup")
		c.run(c.Binary, "backup", "save", backup)
		c.AwaitAgreement()
		records, history = c.contents()
		c.KillAll()
		if c.countFilesWith("raft.db", key) == 0 && c.countFilesWith("raft.journal", key) == len(c.Nodes) {
			return backup, records, history
		}
		c.StartAll()
		c.AwaitServing()
	}
	c.T.Fatal("the last grant was never only in the journals")
	return "", nil, nil
}

// countFilesWith returns the number of nodes whose file of that name contains text.
func (c *cluster) countFilesWith(name, text string) (count int) {
	for _, n := range c.Nodes {
		content, err := os.ReadFile(filepath.Join(n.DataDir, name))
		require.NoError(c.T, err)
		if bytes.Contains(content, []byte(text)) {
			count++
		}
	}
	return count
}

// n1 keeps the old binary. n2 and n3 are upgraded under load, each version leads and sends the other a snapshot, and
// both are downgraded again.
func testMixedNodes(t *testing.T, old, current string) {
	t.Parallel()
	c := newSnapshottingCluster(t, old)
	c.StartAll()
	c.AwaitAgreement()
	load := c.startLoad("mixed", 2)
	defer load.end()
	c.Binary = current
	c.Restart(1)
	c.Restart(2)
	for _, binary := range []string{old, current} {
		c.Eventually("status shows the unfinished upgrade", func(ctx context.Context) bool {
			out, _ := c.command(ctx, binary, "status").Output()
			return strings.Contains(string(out), "n1 "+releasedVersion+", n2 ")
		})
	}
	for _, step := range []struct {
		leader, follower int
		followerBinary   string
	}{{0, 1, current}, {1, 0, old}} {
		c.Eventually("the leadership moves", func(ctx context.Context) bool {
			return c.command(ctx, current, "member", "transfer", c.Nodes[step.leader].ID).Run() == nil
		})
		c.Kill(step.follower)
		c.fillLog()
		c.Binary = step.followerBinary
		follower := c.Start(step.follower)
		c.Eventually("the follower installs a snapshot", func(context.Context) bool {
			return strings.Contains(follower.Output(), "Installed remote snapshot")
		})
		c.AwaitAgreement()
	}

	c.Kill(2) // the release must read the journal that a crash leaves
	c.Binary = old
	c.Restart(2)
	c.Restart(1)
	c.checkDurable(load.end())
	c.AwaitAgreement()
}

// A leader of each version hands over to a node of the other that has a higher priority.
func testMixedNodePriorities(t *testing.T, old, current string) {
	t.Parallel()
	c := &cluster{clustertest.Start(t, old, 3)}
	for i, binary := range []string{current, old} {
		c.Binary = binary
		c.Flags = func(int) []string { return []string{"--priority", fmt.Sprint(10 * (i + 1))} }
		preferred := (c.Leader() + 1) % len(c.Nodes)
		c.Restart(preferred)
		c.Eventually("the preferred node leads", func(context.Context) bool { return c.Leader() == preferred })
	}
}

// A leader of each version hands its key and its database to a replica of the other that has a higher priority.
func testMixedProxyPriorities(t *testing.T, old, current string) {
	t.Parallel()
	c := startCluster(t, 1)
	store := memdir.New(t)
	var leader demoProxy
	for i, binary := range []string{old, current, old} {
		preferred := c.startProxyWith(binary, store, "--key", "main", "--callback", "/tenants/callback/owner",
			"--priority", fmt.Sprint(10*i))
		c.Eventually("the preferred replica leads", func(context.Context) bool {
			return c.ownerAddress("demo/main") == "http://"+preferred.addr
		})
		if i > 0 {
			require.Contains(t, leader.Output(), "handing over to a replica with a higher priority")
		}
		leader = preferred
		leader.requireCount("any", i+1)
	}
}

// Each proxy forwards to the other, and each hands its tenants over, with their databases, as it stops.
func testMixedProxies(t *testing.T, old, current string) {
	t.Parallel()
	c := startCluster(t, 1)
	store := memdir.New(t)
	leaving, count := c.startProxy(old, store), 0
	for _, binary := range []string{current, old} {
		count++
		leaving.requireCount("acme", count)
		staying := c.startProxy(binary, store)
		leaving.awaitPeer()
		staying.awaitPeer()
		staying.requireCount("new"+fmt.Sprint(count), 1)
		leaving.requireCount("new"+fmt.Sprint(count), 2)
		count++
		staying.requireCount("acme", count)
		require.Equal(t, "http://"+leaving.addr, c.ownerAddress("demo/acme"))

		require.NoError(t, leaving.Stop(clustertest.Timeout))
		require.Contains(t, leaving.Output(), "no lease is left")
		// Without a request, only an offer that the other version has understood moves the tenant.
		c.Eventually("the peer takes over", func(context.Context) bool { return c.ownerAddress("demo/acme") == "http://"+staying.addr })
		leaving = staying
	}
	leaving.requireCount("acme", count+1)
}

// newSnapshottingCluster returns three stopped nodes that keep only 1 MiB of their log.
func newSnapshottingCluster(t *testing.T, binary string) *cluster {
	c := &cluster{clustertest.New(t, binary, 3)}
	c.Flags = func(int) []string { return []string{"--snapshot-mib", "1", "--log-tail-mib", "1"} }
	return c
}

// fillLog writes until each running node has taken three snapshots, and so has dropped all earlier entries.
func (c *cluster) fillLog() {
	snapshots := func(i int) int { return strings.Count(c.Run(i).Output(), "snapshot complete") }
	client := c.Dial()
	attributes := map[string]string{"filler": strings.Repeat("x", 4000)}
	for i := range c.Nodes {
		if !c.Run(i).Running() {
			continue
		}
		c.Eventually("the node takes snapshots", func(ctx context.Context) bool {
			for range 50 {
				// One key keeps the state small, and so the snapshots frequent.
				_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "filler", Owner: "o", TTL: time.Hour, Attributes: attributes})
				if held, err := client.Get(ctx, lease.GetRequest{Key: "filler"}); err == nil {
					_, _ = client.Release(ctx, lease.ReleaseRequest{Key: "filler", Owner: "o", Epoch: held.Record.Epoch})
				}
			}
			return snapshots(i) >= 3
		})
	}
}

// contents returns the records by key, and the history. It omits the proxy's keys, whose leases can expire meanwhile.
func (c *cluster) contents() (records map[string]lease.Record, history []lease.HistoryEntry) {
	ctx, cancel := context.WithTimeout(c.T.Context(), clustertest.Timeout)
	defer cancel()
	client := c.Dial()
	records = map[string]lease.Record{}
	for token, more := "", true; more; more = token != "" {
		page, err := client.List(ctx, lease.ListRequest{PageToken: token})
		require.NoError(c.T, err)
		for _, r := range page.Results {
			if key := r.Record.Key; !strings.HasPrefix(key, "demo/") && !strings.HasPrefix(key, "replicas/") {
				records[key] = r.Record
			}
		}
		token = page.NextPageToken
	}
	for token, more := "", true; more; more = token != "" {
		page, err := client.History(ctx, lease.HistoryRequest{PageToken: token})
		require.NoError(c.T, err)
		history = append(history, page.Entries...)
		token = page.NextPageToken
	}
	require.NotEmpty(c.T, records)
	require.NotEmpty(c.T, history)
	return records, history
}

func (c *cluster) ownerAddress(key string) string {
	ctx, cancel := context.WithTimeout(c.T.Context(), clustertest.Timeout)
	defer cancel()
	client := c.Dial()
	defer client.Close()
	result, err := client.Get(ctx, lease.GetRequest{Key: key})
	require.NoError(c.T, err)
	return result.Record.Attributes["address"]
}

func (c *cluster) command(ctx context.Context, binary string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, binary, append(args, c.clientFlags()...)...)
}

func (c *cluster) run(binary string, args ...string) {
	mustRun(c.T, binary, append(args, c.clientFlags()...)...)
}

func (c *cluster) clientFlags() []string {
	return []string{"--endpoints", strings.Join(c.Endpoints(), ","), "--timeout", clustertest.Timeout.String()}
}

// demoProxy is a proxy with the demo application, which counts a tenant's requests in its database.
type demoProxy struct {
	*proccluster.Process
	cluster       *cluster
	addr, metrics string
}

func (c *cluster) startProxy(binary, store string) demoProxy {
	return c.startProxyWith(binary, store, "--key", "/tenants/{key}/")
}

func (c *cluster) startProxyWith(binary, store string, flags ...string) demoProxy {
	addr, metrics := c.FreeAddr(), c.FreeAddr()
	process, err := proccluster.Start(proccluster.Command{
		Name: "proxy", Path: binary, Log: filepath.Join(c.T.TempDir(), "proxy.log"),
		Env: append(os.Environ(), "TMPDIR="+memdir.New(c.T)), // replicas share only the store
		Args: slices.Concat([]string{
			"proxy", "--service", "demo", "--endpoints", strings.Join(c.Endpoints(), ","),
			"--listen", addr, "--upstream", c.FreeAddr(), "--sqlite", store, "--ttl", "10s", "--shutdown-delay", "0",
			"--metrics-addr", metrics,
		}, flags, []string{"--", binaries.Demo(c.T)}),
	})
	require.NoError(c.T, err)
	c.T.Cleanup(func() {
		_ = process.Kill()
		c.T.Log(process.LastLines(30))
	})
	return demoProxy{process, c, addr, metrics}
}

// awaitPeer waits until the proxy has read another's report, and can move keys to it.
func (p demoProxy) awaitPeer() {
	p.cluster.Eventually("the proxy has a peer", func(ctx context.Context) bool {
		return strings.Contains(get(ctx, p.metrics+"/metrics"), "\nleasenode_replica_peers 1\n")
	})
}

// requireCount waits until the tenant is served, and then sends one request that writes.
func (p demoProxy) requireCount(tenant string, want int) {
	p.cluster.T.Helper()
	target := p.addr + "/tenants/" + tenant + "/"
	p.cluster.Eventually("the tenant is served", func(ctx context.Context) bool {
		return strings.HasPrefix(get(ctx, target+"owner"), "200 ")
	})
	require.Regexp(p.cluster.T, fmt.Sprintf(`^200 .* request %d\n$`, want), get(p.cluster.T.Context(), target))
}

// get returns "STATUS BODY", or the text of an error.
func get(ctx context.Context, target string) string {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+target, nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprintf("%d %s", response.StatusCode, body)
}
