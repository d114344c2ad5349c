package compat_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

const (
	// runPrefix precedes the guide's command. It notes each run in the journal, and gives it a timer.
	runPrefix = `sh -c '. "$SCRIPT"; echo "start $$ $SLOT" >>"$JOURNAL"; set_timer; exec "$@"' sh `
	// ticksPerStep of a new leader leave a former leader's timer the time to fire twice.
	ticksPerStep = 3
)

// A failover is a server's replicas behind HAProxy. Each has a copy of the installation, as on a host of its own.
type failover struct {
	*service
	server   server
	operator *operator // works in the original installation
	client   *noteClient
	paths    *strings.Replacer // from the guide's to the test's
	journal  string

	links        [replicaCount]*faultynet.Link // between each slot and the cluster
	endpoints    [replicaCount]string
	startReplica func(slot int)
	// sidecars are the control's servers.
	sidecars [replicaCount]*proccluster.Process
}

// block returns the code block of the server's section that has a text.
func (s server) block(t *testing.T, text string) string {
	section := find(t, `(?s)\n## `+regexp.QuoteMeta(s.section)+`\n(.*?)\n## `, readFile(t, "../../../docs/guides/leader.md"))
	return find(t, "```\\w+\n([^`]*"+regexp.QuoteMeta(text)+"[^`]*)```\n", section)
}

func (f *failover) block(text string) string { return f.paths.Replace(f.server.block(f.t, text)) }

// newFailover starts the cluster, the store and HAProxy, installs the server, and imports its database.
func newFailover(t *testing.T, binary string, s server) *failover {
	dataDir, store, shared := memdir.New(t), memdir.New(t), memdir.New(t) // first, so that they are removed last
	cluster := clustertest.New(t, binary, 1)
	cluster.Nodes[0].DataDir = dataDir
	// A proxy would bypass its link if it could reach the address that the node advertises.
	flags := []string{"--api-listen", cluster.Nodes[0].APIAddr, "--api-addr", cluster.FreeAddr()}
	cluster.Flags = func(int) []string { return flags }
	cluster.StartAll()
	cluster.AwaitServing()
	f := &failover{service: &service{t: t, cluster: cluster}, server: s, journal: filepath.Join(t.TempDir(), "journal")}

	testdata, err := filepath.Abs("testdata")
	require.NoError(t, err)
	f.operator = &operator{t: t, dir: t.TempDir(), env: append(os.Environ(),
		fmt.Sprintf("PATH=%s:%s/node_modules/.bin:%s", filepath.Dir(binary), testdata, os.Getenv("PATH")),
		"SCRIPT="+filepath.Join(testdata, "leaders", s.name+".sh"), "SHARED="+shared, "JOURNAL="+f.journal)}
	f.operator.useCluster(cluster)
	if strings.HasPrefix(s.store, "s3://") {
		s3, err := seaweed.Start(t.Context(), store)
		require.NoError(t, err)
		t.Cleanup(s3.Stop)
		f.operator.env = slices.Concat(f.operator.env, s3.Env(s3.URL), []string{"AWS_CA_BUNDLE="})
		store = "s3://" + s3.Bucket + "/" + s.name
	}
	f.paths = strings.NewReplacer("--sqlite "+s.store, "--sqlite "+store, "/mnt/node-red", shared)

	for i := range f.slots {
		f.addSlot(i)
	}
	url := f.startBalancer(find(t, "(?s)```text\n(backend .*?)```", readFile(t, guidePath)))
	f.operator.shell(`. "$SCRIPT"; PORT=` + f.port(cluster.FreeAddr()) + `; install >headers; : >"$JOURNAL"`)
	f.client = newNoteClient(t, s, url, readFile(t, filepath.Join(f.operator.dir, "headers")))
	if s.store != "" {
		f.operator.shell(f.block("leasenode database import"))
		require.NoFileExists(t, filepath.Join(f.operator.dir, s.database))
	}
	return f
}

func (f *failover) addSlot(i int) {
	c := f.cluster
	f.slots[i] = slot{listenAddr: c.FreeAddr(), metricsAddr: c.FreeAddr(), upstreamAddr: c.FreeAddr()}
	f.links[i], f.endpoints[i] = faultynet.NewLink(), c.FreeAddr()
	route, err := faultynet.Open(faultynet.Config{
		Listen: f.endpoints[i], Target: c.Endpoints()[0], Upstream: f.links[i], Downstream: f.links[i],
	})
	require.NoError(f.t, err)
	f.t.Cleanup(route.Close)
}

// serve starts all replicas, and waits until one leads.
func (f *failover) serve(startReplica func(slot int)) {
	f.startReplica = startReplica
	f.awaitReady(0) // HAProxy presumes that a server is ready until its first check
	for slot := range replicaCount {
		startReplica(slot)
	}
	f.awaitReady(replicaCount)
	f.awaitSuccessor(run{})
}

// newHost copies the installation, and applies the guide's settings. It returns a function that runs a script there.
func (f *failover) newHost(slot int) (execute func(name, script string) *proccluster.Process) {
	host := *f.operator
	host.dir = f.t.TempDir()
	host.env = slices.Concat(host.env, []string{fmt.Sprint("SLOT=", slot), "TMPDIR=" + memdir.New(f.t)})
	host.shell(fmt.Sprintf("cp -RP '%s/.' .", f.operator.dir))
	if f.server.settings != "" {
		writeFile(f.t, filepath.Join(host.dir, "settings"), f.block(f.server.settings))
		host.shell(`. "$SCRIPT"; configure <settings`)
	}
	return func(name, script string) *proccluster.Process {
		name = fmt.Sprintf("%s in slot %d", name, slot)
		return start(f.t, proccluster.Command{
			Name: name, Dir: host.dir, Env: host.env, Path: "sh", Args: []string{"-ec", script},
		})
	}
}

// commands returns the guide's command for a slot, split into the proxy's and the server's.
func (f *failover) commands(slot int) (proxy, server string) {
	proxy, server, _ = strings.Cut(f.block("leasenode proxy"), " -- ")
	addrs := strings.NewReplacer(":8080", f.slots[slot].listenAddr, ":8081", f.slots[slot].metricsAddr)
	return "exec " + addrs.Replace(proxy) + " --endpoints " + f.endpoints[slot], runPrefix + server
}

func (f *failover) startLeaderReplica(slot int) {
	proxy, server := f.commands(slot)
	f.replicas[slot].Process = f.newHost(slot)("proxy", proxy+" -- "+server)
}

// startSidecarReplica runs the server whether or not its replica leads, on the host's copy of the old database.
func (f *failover) startSidecarReplica(slot int) {
	proxy, server := f.commands(slot)
	execute, upstream := f.newHost(slot), f.slots[slot].upstreamAddr
	setup := fmt.Sprintf(`export PORT=%s LEASENODE_DATABASE="$PWD/imported/%s"`,
		f.port(upstream), filepath.Base(f.server.database))
	if before, after, hasLink := strings.Cut(proxy, "--sqlite-link "+f.server.database); hasLink {
		proxy = before + after
		setup += `; . "$SCRIPT"; set_database`
	}
	sidecar := execute("server", setup+"; exec "+server)
	f.t.Cleanup(func() { killGroup(sidecar) })
	f.sidecars[slot] = sidecar
	f.replicas[slot].Process = execute("proxy", proxy+" --upstream "+upstream)
	// Two copies of Node-RED that start together can crash each other.
	polltest.Eventually(f.t, clustertest.Timeout, "the server to start", func() bool {
		return strings.Contains(f.replicas[slot].Output(), "proxy: serving")
	})
}

func killGroup(p *proccluster.Process) {
	if p.Running() {
		_ = syscall.Kill(-p.PID(), syscall.SIGKILL) // it may have just exited
		<-p.Done()
	}
}

func (f *failover) stopReplica(slot int) {
	old := f.replicas[slot]
	require.NoError(f.t, old.Stop(shutdownTimeout))
	assert.Zero(f.t, old.ExitCode(), old.ExitReason())
	if f.sidecars[slot] != nil {
		killGroup(f.sidecars[slot])
	}
}

// replace starts a replica in the slot of one that has exited.
func (f *failover) replace(slot int) {
	f.awaitReady(replicaCount - 1)
	f.startReplica(slot)
	f.awaitReady(replicaCount)
}

// A run is one execution of the server's command.
type run struct {
	pid, slot int
	// ticks counts the firings of its timer, and lateTicks those after the start of a later run. If the server
	// catches up, late ticks count as one unless another run's tick is between them.
	ticks, lateTicks int
}

// runs reads the journal, and returns the runs in the order of their starts.
func (f *failover) runs() (runs []run) {
	lastLate := 0 // the run of the previous tick, if that was late
	for line := range strings.Lines(readFile(f.t, f.journal)) {
		var r run
		if !strings.HasSuffix(line, "\n") {
			break // it is being written
		}
		if _, err := fmt.Sscanf(line, "start %d %d", &r.pid, &r.slot); err == nil {
			runs = append(runs, r)
			continue
		}
		_, err := fmt.Sscanf(line, "tick %d", &r.pid)
		require.NoError(f.t, err, line)
		i := slices.IndexFunc(runs, func(other run) bool { return other.pid == r.pid })
		runs[i].ticks++
		switch {
		case i == len(runs)-1:
			lastLate = 0
		case !f.server.catchesUp || lastLate != r.pid:
			runs[i].lateTicks++
			lastLate = r.pid
		}
	}
	return runs
}

// awaitSuccessor waits until the latest run is not the former one, and its timer has fired ticksPerStep more times.
func (f *failover) awaitSuccessor(former run) (latest run) {
	f.t.Helper()
	goal := 0
	polltest.Eventually(f.t, clustertest.Timeout, "the timer of a new leader", func() bool {
		runs := append([]run{former}, f.runs()...)
		previous := latest
		latest = runs[len(runs)-1]
		if latest.pid != previous.pid {
			goal = latest.ticks + ticksPerStep
		}
		return latest.pid != former.pid && latest.ticks >= goal
	})
	return latest
}

// harm is what an event has caused.
type harm struct {
	// lost has the acknowledged notes that the server no longer shows.
	lost      []string
	failures  []error
	lateTicks int
}

// observe causes an event while the client writes, and waits until the service has recovered. It fails the test unless
// the leader has changed, and both the former and the new one have acknowledged writes and fired their timers.
func (f *failover) observe(name string, cause func(leader run)) harm {
	stop := f.client.startWriting()
	defer stop()
	f.client.awaitWrites()
	before := f.runs()
	leader := before[len(before)-1]
	require.Positive(f.t, leader.ticks)

	cause(leader)
	f.awaitSuccessor(leader)
	f.awaitReady(replicaCount)
	f.client.awaitWrites()
	stop()

	h := harm{lost: f.client.missing(), failures: f.client.failures}
	after := f.runs()
	for i, r := range after {
		h.lateTicks += r.lateTicks
		if i < len(before) {
			h.lateTicks -= before[i].lateTicks
		}
	}
	f.t.Logf("%s: longest gap %v; %d starts, %d late ticks, %d failed requests; %d of %d notes lost", name,
		f.client.longestGap.Round(time.Millisecond), len(after)-len(before), h.lateTicks, len(h.failures),
		len(h.lost), len(f.client.acknowledged))
	return h
}
