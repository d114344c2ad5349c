//go:build unix

package clients_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

const (
	scenarioKey = "jobs/leader"
	// scenarioTTLMs is for leases that must be renewed or fenced. It survives a stall of 5 s.
	scenarioTTLMs = 12_000
	// scenarioLongTTLMs outlasts a scenario, so only a release frees the key.
	scenarioLongTTLMs = 3_600_000
	// minRestoredEpoch is below all epochs after a restore, which start at the Unix time in microseconds.
	minRestoredEpoch = 1e15
)

// TestScenarios checks that the holders of all languages behave alike on real nodes.
//
// Each scenario controls a driver, d: a program that runs one holder in the language l (see driver_test.go). d.do sends
// a request, and expects the named event next. "started" and "stopped" are the events of the work that a "run" request
// does under its lease. d.runAttached starts such work, and waits until the lease is in the holder's session. A "job"
// request runs work that returns at once, and d.wantWorking checks that the driver can still make a call.
//
// l.startRelayed also returns a relay, r: a TCP proxy between the driver and the node, which can inject faults.
//
// l.startRoles adds a leader, a standby, a watcher and an idle client (see roles_test.go). In Go's scenarios, it also
// adds a leader and a standby under "leasenode lock".
func TestScenarios(t *testing.T) {
	t.Parallel()
	for _, s := range []struct {
		name    string
		run     func(*testing.T, language)
		untimed bool // nothing in it can expire
	}{
		{name: "release and shutdown", run: scenarioShutdown, untimed: true},
		{name: "at least", run: scenarioAtLeast},
		{name: "scheduled job", run: scenarioScheduledJob},
		{name: "defaults", run: scenarioDefaults},
		{name: "local waiters", run: scenarioLocalWaiters},
		{name: "giving up by cancellation", run: scenarioGiveUp("cancel")},
		{name: "giving up by shutdown", run: scenarioGiveUp("shutdown")},
		{name: "giving up by timeout", run: scenarioTimeout},
		{name: "giving up after eviction", run: scenarioEvictionAndShutdown},
		{name: "mistakes in the work", run: scenarioMistakesInWork, untimed: true},
		{name: "shutdown in the work", run: scenarioShutdownInWork},
		{name: "forgotten release", run: scenarioForgottenRelease},
		{name: "return with a lease", run: scenarioReturnWithLease},
		{name: "return in an outage", run: scenarioReturnInOutage},
		{name: "lost grant before an outage", run: scenarioLostGrantBeforeOutage},
		{name: "release after an outage", run: scenarioReleaseAfterOutage},
		{name: "maintenance", run: scenarioMaintenance},
		{name: "membership", run: scenarioMembership},
		{name: "CA rotation", run: scenarioCARotation},
		{name: "token rotation", run: scenarioTokenRotation},
		{name: "session at rest", run: scenarioAtRest},
		{name: "session with a failed release", run: scenarioFailedRelease},
		{name: "session lost by expiry", run: scenarioExpiredSession},
		{name: "session with a revoked key", run: scenarioRevokedKey},
		{name: "session with a release by another process", run: scenarioForeignRelease},
		{name: "session with an acknowledgement by another process", run: scenarioForeignAcknowledgement},
		{name: "frozen holder", run: scenarioFrozenHolder},
		{name: "eviction", run: scenarioEviction},
		{name: "outage", run: scenarioOutage},
		{name: "frozen nodes", run: scenarioFrozenNodes},
		{name: "standing connections", run: scenarioStandingConnections},
		{name: "silent connections", run: scenarioSilentConnections},
		{name: "silent watch", run: scenarioSilentWatch},
		{name: "wrong cluster", run: scenarioWrongCluster},
		{name: "rollback and restore", run: scenarioRollback},
		{name: "restore in place", run: scenarioRestoreInPlace},
	} {
		t.Run(s.name, func(t *testing.T) {
			if !s.untimed {
				testsize.Full(t, "depends on real time")
			}
			t.Parallel()
			var all sync.WaitGroup // they mostly wait, so they share one slot of -parallel
			for _, l := range languages() {
				all.Go(func() { t.Run(l.name, func(t *testing.T) { s.run(t, l) }) })
			}
			all.Wait()
		})
	}
}

func stoppedCluster(t *testing.T, nodes int) *clustertest.Cluster {
	t.Helper()
	return clustertest.New(t, programs.Leasenode(t), nodes)
}

func scenarioCluster(t *testing.T, nodes int) *clustertest.Cluster {
	t.Helper()
	cluster := stoppedCluster(t, nodes)
	cluster.StartAll()
	cluster.AwaitServing()
	return cluster
}

func remaining(t *testing.T, c *client.Client, key string) time.Duration {
	t.Helper()
	return read(t, c, key).Remaining
}

func read(t *testing.T, c *client.Client, key string) lease.Result {
	t.Helper()
	result, err := c.Get(t.Context(), lease.GetRequest{Key: key})
	require.NoError(t, err)
	return result
}

// scenarioShutdown checks that a shutdown stops running work, and frees its key. The holder cannot see the work under
// a lease from a plain acquire, so it must keep that key for one margin.
//
// The roles then see a deployment: the node shuts down and restarts, and each process gets SIGTERM.
func scenarioShutdown(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	acquire := driverRequest{Op: "acquire", Key: "plain"}
	require.Equal(t, uint64(1), d.do(acquire, "acquired").Epoch, "epoch")
	require.Equal(t, "LEASE_HELD", d.do(acquire, "error").Reason, "second acquire")
	d.do(driverRequest{Op: "release", Key: "plain"}, "released")
	require.Zero(t, remaining(t, c, "plain"), "remaining time after the release")
	require.Equal(t, uint64(2), d.do(acquire, "acquired").Epoch, "epoch after the release")
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	d.do(driverRequest{Op: "shutdown"}, "stopped")
	d.expect("shutdown")
	require.Zero(t, remaining(t, c, scenarioKey), "remaining time after the work")
	requireKeptForMargin(t, c, "plain", scenarioLongTTLMs)

	roles := l.startRoles(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	cluster.Restart(0)
	roles.replaceStandbys()
	roles.wantUnharmed()
}

// requireKeptForMargin checks that key was released, and left taken for the default margin of a holder with that TTL.
func requireKeptForMargin(t *testing.T, c *client.Client, key string, ttlMs int) {
	t.Helper()
	entries := history(t, c, key)
	release := entries[len(entries)-1]
	require.Equal(t, lease.OpRelease, release.Op, "last operation on "+key)
	kept := read(t, c, key).Record.LeaseUntil.Sub(release.At)
	require.Equal(t, time.Duration(ttlMs)*time.Millisecond/5, kept, "time for which "+key+" stays taken")
}

// scenarioAtLeast checks the option that keeps a key taken for a minimum time after its grant. Once that minimum has
// passed, a release frees the key. Until then, neither a release nor a shutdown does.
func scenarioAtLeast(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: 60_000}, cluster)
	d.do(driverRequest{Op: "acquire", Key: "passed", AtLeastMs: 1}, "acquired")
	granted := remaining(t, c, "passed")
	cluster.Eventually("the minimum has passed", func(context.Context) bool {
		return remaining(t, c, "passed") < granted-50*time.Millisecond
	})
	d.do(driverRequest{Op: "release", Key: "passed"}, "released")
	require.Zero(t, remaining(t, c, "passed"), "remaining time after the minimum")

	kept := []string{"released", "shut-down"}
	for _, key := range kept {
		d.do(driverRequest{Op: "acquire", Key: key, AtLeastMs: scenarioLongTTLMs}, "acquired")
	}
	d.do(driverRequest{Op: "release", Key: "released"}, "released")
	d.do(driverRequest{Op: "shutdown"}, "shutdown")
	for _, key := range kept {
		require.True(t, remaining(t, c, key) > time.Minute, key+" outlasts the TTL")
	}
}

// scenarioScheduledJob runs a job with a minimum hold time of 5 min and a TTL of 10 min. A second run must find the key
// held. After a release or a shutdown, the key must stay taken for the minimum, not for the longer TTL.
func scenarioScheduledJob(t *testing.T, l language) {
	const minimum = 5 * time.Minute
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{TTLMs: 2 * minimum.Milliseconds()}, cluster)
	job := driverRequest{Op: "job", Key: "job", AtLeastMs: minimum.Milliseconds()}
	d.do(job, "finished")
	require.Equal(t, "LEASE_HELD", d.do(job, "error").Reason, "second job of the round")
	d.do(driverRequest{Op: "acquire", Key: "shut-down", AtLeastMs: job.AtLeastMs}, "acquired")
	d.do(driverRequest{Op: "shutdown"}, "shutdown")
	for _, key := range []string{"job", "shut-down"} {
		expiry := read(t, c, key).Record.LeaseUntil
		grantedAt := history(t, c, key)[0].At
		if taken := expiry.Sub(grantedAt); taken < minimum || taken > minimum+time.Minute {
			t.Errorf("%s is taken for %v, want %v", key, taken, minimum)
		}
	}
}

func history(t *testing.T, c *client.Client, key string) []lease.HistoryEntry {
	t.Helper()
	page, err := c.History(t.Context(), lease.HistoryRequest{Key: key})
	require.NoError(t, err)
	return page.Entries
}

// scenarioDefaults checks that every language has the same default TTL, margin and owner name.
func scenarioDefaults(t *testing.T, l language) {
	const ttl, margin = 10 * time.Second, 2 * time.Second
	cluster := scenarioCluster(t, 1)
	c := cluster.Dial()
	d := l.start(t, driverConfig{}, cluster)
	d.wantWorking() // makes a first call, so that the driver's startup is not measured
	sent := time.Now()
	acquired := d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	left := time.Duration(acquired.RemainingMs) * time.Millisecond
	// The holder may work for 8 s from when it sent the request. If the call took 0.3 s, between 7.7 s and 8 s are
	// left. The lower bound has a tolerance of 1% of the TTL.
	if took := time.Since(sent); left > ttl-margin || left < ttl-margin-took-ttl/100 {
		t.Errorf("got %v until the fence after %v, want %v in total", left, took, ttl-margin)
	}

	// The expiry must be one TTL after the grant or a renewal. Skip that check once the lease is in a session, which
	// extends it without history entries.
	record := read(t, c, scenarioKey).Record
	entries := history(t, c, scenarioKey)
	setTheExpiry := func(e lease.HistoryEntry) bool { return e.At.Add(ttl) == record.LeaseUntil }
	if record.Session == 0 && !slices.ContainsFunc(entries, setTheExpiry) {
		t.Errorf("got expiry %d after %+v, want a TTL of %v", record.LeaseUntil, entries, ttl)
	}

	host, err := os.Hostname()
	require.NoError(t, err)
	if random, ok := strings.CutPrefix(record.Owner, fmt.Sprintf("%s:%d:", host, d.process.Pid)); !ok || len(random) < 8 {
		t.Errorf("got owner %q, want HOST:PID:RANDOM", record.Owner)
	}
}

// scenarioLocalWaiters checks that many waits for one key in one process share a few connections.
func scenarioLocalWaiters(t *testing.T, l language) {
	const waiters, maxConnections = 100, 20
	cluster := scenarioCluster(t, 1)
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	release := occupy(t, cluster.Dial(), scenarioKey)
	for range waiters {
		d.send(driverRequest{Op: "job", Key: scenarioKey})
	}
	d.wantWorking()
	release()
	for range waiters {
		d.expect("finished")
	}
	if peak := r.peakConnections(); peak > maxConnections {
		t.Errorf("%d waiters used %d connections, want at most %d", waiters, peak, maxConnections)
	}
}

// scenarioFrozenHolder pauses the owner until a second driver has taken over. Once resumed, the
// first must stop its work, warn, and wait for the key again.
func scenarioFrozenHolder(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	config, run := driverConfig{TTLMs: scenarioTTLMs}, driverRequest{Op: "run", Key: scenarioKey}
	first := l.start(t, config, cluster)
	second := l.start(t, config, cluster)
	first.do(run, "started")
	require.NoError(t, first.process.Signal(syscall.SIGSTOP))
	require.Equal(t, uint64(2), second.do(run, "started").Epoch, "epoch of the successor")
	require.NoError(t, first.process.Signal(syscall.SIGCONT))
	first.expect("stopped")
	cluster.Eventually("a warning names the key", func(context.Context) bool {
		return strings.Contains(first.log(), scenarioKey)
	})
	second.do(driverRequest{Op: "shutdown"}, "stopped")
	require.Equal(t, uint64(3), first.expect("started").Epoch, "epoch after reacquiring")
}

// scenarioOutage kills the only node, so the work must stop. The cluster clock stands still meanwhile, so after the
// restart the work must resume at the same epoch. A further standby is terminated during the outage, and must exit
// without waiting for its end.
func scenarioOutage(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "run", Key: scenarioKey}, "started")
	roles := l.startRoles(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	terminated := roles.startCandidate(roles.config, waiting, scenarioKey)
	roles.awaitWaiters(scenarioKey, 1)
	awaitAttached(cluster, noFormerSession, scenarioKey)
	wantStopped := roles.loseCluster()
	require.NoError(t, terminated.process.Signal(syscall.SIGTERM))
	d.expect("stopped")
	wantStopped()
	require.Zero(t, terminated.awaitExit().ExitCode(), "exit code of the standby")
	cluster.Eventually("a warning names the endpoint", func(context.Context) bool {
		return strings.Contains(d.log(), cluster.Nodes[0].APIAddr)
	})
	cluster.StartAll()
	require.Equal(t, uint64(1), d.expect("started").Epoch, "epoch after the outage")
	roles.wantResumed()
	roles.wantUnharmed()
}

// scenarioFrozenNodes pauses each node in turn, and so at some point the one that the client uses. An acquire must
// succeed every time, by moving on to another node.
func scenarioFrozenNodes(t *testing.T, l language) {
	cluster := scenarioCluster(t, 3)
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	for node := range cluster.Nodes {
		cluster.Signal(node, syscall.SIGSTOP)
		cluster.AwaitServing()
		require.Equal(t, uint64(1), d.do(driverRequest{Op: "acquire", Key: strconv.Itoa(node)}, "acquired").Epoch, "epoch")
		cluster.Signal(node, syscall.SIGCONT)
	}
}

// scenarioStandingConnections gives a holder the leader's address, and restarts a follower. The holder has no request
// for that node, but must discover it and connect to it.
func scenarioStandingConnections(t *testing.T, l language) {
	cluster := scenarioCluster(t, 3)
	cluster.AwaitAgreement()
	leader := cluster.Leader()
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs, endpoints: cluster.Endpoints(leader)})
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")

	follower := (leader + 1) % 3
	cluster.Nodes[follower].MetricsAddr = cluster.FreeAddr()
	cluster.Kill(follower)
	cluster.Start(follower)
	connected := regexp.MustCompile(`(?m)^leasenode_connections\{pool="client"\} [1-9]`)
	cluster.Eventually("the holder connects to the follower", func(context.Context) bool {
		response, err := http.Get("http://" + cluster.Nodes[follower].MetricsAddr + "/metrics")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		metrics, err := io.ReadAll(response.Body)
		return err == nil && connected.Match(metrics)
	})
}

// scenarioWrongCluster configures a holder with the ID of another cluster. It must warn, and acquire nothing.
func scenarioWrongCluster(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs, env: []string{"LEASENODE_CLUSTER_ID=OTHER"}}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "error") // the reason is OUTCOME_UNKNOWN if a timeout interrupts an attempt
	cluster.Eventually("a warning names the expected cluster", func(context.Context) bool {
		return strings.Contains(d.log(), "OTHER")
	})
	require.Zero(t, remaining(t, cluster.Dial(), scenarioKey), "remaining time")
}

// scenarioRollback gives a holder the addresses of two clusters. Only old is running, so the holder binds itself to
// old. Then old restarts from an earlier copy of its data, and would grant the same epoch again. The holder must stop
// its work, and use neither cluster until other has been created anew from a backup of old.
func scenarioRollback(t *testing.T, l language) {
	old := scenarioCluster(t, 1)
	other := scenarioCluster(t, 1)

	// Copy the data of old. Then advance it, and let the holder work under one of its leases.
	snapshot := t.TempDir()
	other.KillAll()
	old.KillAll()
	require.NoError(t, os.CopyFS(snapshot, os.DirFS(old.Nodes[0].DataDir)))
	old.StartAll()
	old.AwaitServing()
	c := old.Dial()
	for i := range 100 { // raises the log index so far that the earlier copy does not reach it during the test
		_, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: strconv.Itoa(i), Owner: "o", TTL: time.Hour})
		require.NoError(t, err)
	}
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, old, other)
	d.runAttached(old, scenarioKey)

	// Roll old back to the copy.
	other.StartAll()
	other.AwaitServing()
	old.KillAll()
	old.Nodes[0].DataDir = snapshot
	old.StartAll()
	old.AwaitServing()
	d.expect("stopped")
	old.Eventually("a warning reports the rollback", func(context.Context) bool {
		return strings.Contains(d.log(), "rolled")
	})

	// Restore old into other, which the holder must then follow.
	backup := filepath.Join(t.TempDir(), "backup")
	require.Zero(t, read(t, other.Dial(), scenarioKey).Record.Epoch, "the holder has used an unrelated cluster")
	other.KillAll()
	other.Nodes[0].DataDir = t.TempDir()
	other.Start(0)
	for _, args := range [][]string{
		{"backup", "save", backup, "--endpoints", old.Nodes[0].APIAddr},
		{"init", "--restore", backup, "--no-holders-left", "--endpoints", other.Nodes[0].APIAddr, "--timeout", "1m"},
	} {
		outputIn(t, ".", exec.CommandContext(t.Context(), old.Binary, args...))
	}
	old.KillAll()
	if epoch := d.expect("started").Epoch; epoch < minRestoredEpoch {
		t.Errorf("got epoch %d, want one of the restored cluster", epoch)
	}
}

// scenarioRestoreInPlace restores a backup into a new cluster at the old address. Three holders must end up working in
// it: one that has learned the old cluster's ID, one that was configured with it, and one that starts during the
// restore. So must the roles, whose watcher must not take the backup's free key for a held one.
func scenarioRestoreInPlace(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	status, err := cluster.Dial().Status(t.Context())
	require.NoError(t, err)
	cli := func(args ...string) {
		args = append(args, "--endpoints", cluster.Nodes[0].APIAddr, "--cluster-id", status.ClusterID, "--timeout", "1m")
		outputIn(t, ".", exec.CommandContext(t.Context(), cluster.Binary, args...))
	}
	backup := filepath.Join(t.TempDir(), "backup")
	abandon(cluster, rolePrefix+"saved")
	cli("backup", "save", backup)
	awaitFree(cluster, rolePrefix+"saved")
	var holders []*driver
	for i, env := range [][]string{nil, {"LEASENODE_CLUSTER_ID=" + status.ClusterID}} {
		holders = append(holders, l.start(t, driverConfig{TTLMs: scenarioTTLMs, env: env}, cluster))
		holders[i].do(driverRequest{Op: "run", Key: strconv.Itoa(i)}, "started")
	}
	roles := l.startRoles(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	awaitAttached(cluster, 0, "0")

	wantStopped := roles.loseCluster()
	// The node loses its data. The restore is interrupted by a restart after its first step.
	cluster.Nodes[0].DataDir = t.TempDir()
	cluster.Start(0)
	operator := cluster.Dial()
	cluster.Eventually("the cluster awaits a restore", func(ctx context.Context) bool {
		_, err := operator.Init(ctx, lease.InitRequest{AwaitRestore: true})
		return err == nil
	})
	cluster.Restart(0)
	late := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	late.send(driverRequest{Op: "run", Key: scenarioKey})
	for _, d := range holders {
		d.expect("stopped")
		cluster.Eventually("the holder reaches the new cluster", func(context.Context) bool {
			return strings.Contains(d.log(), status.ClusterID)
		})
	}
	wantStopped()

	cli("init", "--restore", backup, "--hold-off", "3s")
	for i, d := range append(holders, late) {
		if epoch := d.expect("started").Epoch; epoch < minRestoredEpoch {
			t.Errorf("holder %d got epoch %d, want one of the restored cluster", i, epoch)
		}
	}
	roles.wantRestored()
	roles.wantUnharmed()
}

// outputIn runs cmd in dir and returns its stdout.
func outputIn(t *testing.T, dir string, cmd *exec.Cmd) string {
	t.Helper()
	var stderr strings.Builder
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s%s", cmd.Args, err, out, &stderr)
	}
	return string(out)
}

// scenarioSilentConnections first makes 40 concurrent calls, which fill the client's pool with more connections than
// one call has attempts. Incrementing r.generation then makes the relay drop all data on those connections. The next
// call can succeed only by opening a new one.
func scenarioSilentConnections(t *testing.T, l language) {
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioLongTTLMs}, scenarioCluster(t, 1))
	for round, calls := range []int{40, 1} {
		for i := range calls {
			require.NoError(t, d.requests.Encode(driverRequest{Op: "acquire", Key: fmt.Sprint(round, "/", i)}))
		}
		for range calls {
			d.expect("acquired")
		}
		r.generation.Add(1)
	}
}

// scenarioSilentWatch drops all data on a watch's connection without closing it. The driver must
// notice and reconnect before its idle timeout.
func scenarioSilentWatch(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d, r := l.startRelayed(t, driverConfig{}, cluster)
	d.do(driverRequest{Op: "watch", Prefix: scenarioKey}, "reset")
	d.expect("synced")
	r.generation.Add(1)
	dropped := time.Now()
	occupy(t, cluster.Dial(), scenarioKey)
	d.await("changed")
	t.Log("resumed after", time.Since(dropped))
	require.Less(t, time.Since(dropped), 11500*time.Millisecond, "the shortest idle timeout is 12 s")
}
