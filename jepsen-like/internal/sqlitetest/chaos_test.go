package sqlitetest_test

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/mutants"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

const root = "../../.."

var (
	seeds = flag.Int("seeds", 0, "how many seeds to run for each application and store; 0 skips the test")
	first = flag.Int("first", 1, "the first seed")
)

// The exit codes of the harness.
const (
	exitPass      = 0
	exitViolation = 1
)

// mixedApp makes the kinds of write that the examples do not.
const mixedApp = "jepsen-like/internal/sqlitetest/testdata/mixed.py"

// alarmsApp adds each note in the handler of an alarm.
const alarmsApp = "jepsen-like/internal/sqlitetest/testdata/alarms.py"

// leaderApp runs as one leader, on replicas with different priorities.
const leaderApp = "jepsen-like/internal/sqlitetest/testdata/leader.py"

// The applications must lose no data, on either store. To show that the harness would notice a loss,
// the test first runs the controls: proxies that were built without one safety rule, and must fail.
func TestSQLiteChaos(t *testing.T) {
	if *seeds == 0 {
		t.Skip(`takes minutes; run "make chaos-sqlite"`)
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { _ = binaries.Remove() })
	server, err := seaweed.Start(t.Context(), t.TempDir())
	require.NoError(t, err)
	t.Cleanup(server.Stop)
	h := harness{path: binaries.Chaosnode(t), leasenode: binaries.Leasenode(t), s3: server}
	applications := map[string][]string{
		"node":   {"node", "examples/node/app.mjs"},
		"python": {"python3", "examples/python/app.py"},
		"alarms": {"python3", alarmsApp},
		"mixed":  {"python3", mixedApp},
	}

	for _, c := range controls() {
		t.Run("control-"+c.Name, func(t *testing.T) {
			proxy := build(t, c.Mutant) // before any run starts, because the compiler would starve it
			t.Parallel()
			result := h.run(t, trial{proxy: proxy, application: applications["node"], store: "s3", faults: c.faults, seed: *first})
			require.Equal(t, exitViolation, result.code, "the harness must notice a proxy without this rule: %s", c.Rule)
			require.Regexp(t, `application lost \d+ of \d+ acknowledged writes`, result.output)
		})
	}
	// These measure the time to recover, so they use the thresholds of a release.
	for store, faults := range map[string]string{"dir": "lose-peer,lose-store", "s3": "lose-cluster,lose-store"} {
		t.Run("containment-"+store, func(t *testing.T) {
			t.Parallel()
			result := h.run(t, trial{proxy: h.leasenode, application: applications["node"], store: store, faults: faults, seed: *first})
			require.Equal(t, exitPass, result.code, "exit code of the harness")
			require.Regexp(t, `pass +containment +2 faults`, result.output)
		})
	}

	proxy := build(t, mutants.Mutant{Name: "low-thresholds"})
	covered := map[string]*coverage{"dir": {}, "s3": {}}
	for store, c := range covered {
		t.Cleanup(func() { c.check(t, store) }) // after the parallel subtests
	}
	for store := range covered {
		t.Run("commands-"+store, func(t *testing.T) { h.runCommands(t, proxy, store) })
	}
	for seed := *first; seed < *first+*seeds; seed++ {
		for name, application := range applications {
			for store, c := range covered {
				if name == "python" && store == "s3" && seed%2 == 1 { // the two take turns, to add no time
					t.Run(fmt.Sprintf("priorities-%s-%d", store, seed), func(t *testing.T) { h.runPriorities(t, proxy, seed) })
					continue
				}
				t.Run(fmt.Sprintf("%s-%s-%d", name, store, seed), func(t *testing.T) {
					t.Parallel()
					result := h.run(t, trial{
						proxy: proxy, application: application, store: store, faults: "owner", seed: seed,
					})
					logs := replicaLogs(t, result.dir)
					c.add(logs)
					require.Equal(t, exitPass, result.code, "exit code of the harness")
					require.Equal(t, name == "alarms", strings.Contains(logs, "an alarm has rung"))
					if name == "mixed" {
						require.True(t, strings.Contains(logs, "has had every kind of write"), "no tenant has had every kind of write")
					}
				})
			}
		}
	}
}

// harness is what all trials share.
type harness struct {
	path, leasenode string
	s3              *seaweed.Server
}

// trial is one run of the harness.
type trial struct {
	proxy       string // a leasenode binary
	application []string
	store       string // dir or s3
	faults      string
	seed        int
	environment string // if set, the directory in which each replica saves its variables
	retention   string // if set, it replaces the usual one
}

// outcome is what the harness has left after a trial.
type outcome struct {
	code   int
	output string
	dir    string // has the report and the logs
}

func (h harness) run(t *testing.T, tr trial) outcome {
	dir := runDir(t)
	store, location := "dir", "{dir}"
	if tr.store == "s3" {
		store = h.s3.URL
		location = "s3://" + h.s3.Bucket + "/" + t.Name()
	}
	args := []string{
		"--append", "POST /tenants/{key}/notes", "--read", "GET /tenants/{key}/notes",
		"--store", store, "--faults", tr.faults, "--seed", strconv.Itoa(tr.seed),
		"--leasenode", h.leasenode, "--out", dir,
		// Each fault runs once, and brings its own burst of writes. With little other load, trials can share a CPU.
		"--time", "1s", "--pause", "2s", "--keys", "6", "--clients", "0",
		"--nodes", "1", // no fault here affects a node
		"--",
	}
	cmd := exec.CommandContext(t.Context(), h.path, slices.Concat(args, h.replicaCommand(tr, location))...)
	cmd.Dir = root
	cmd.Env = append(cmd.Environ(), h.s3.Env(h.s3.URL)...)
	output, err := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, "start the harness: %v", err)
	t.Logf("%s", output)
	return outcome{code: cmd.ProcessState.ExitCode(), output: string(output), dir: dir}
}

// runPriorities adds nothing to the coverage, because a single leader does not use all the mechanisms of tenants.
func (h harness) runPriorities(t *testing.T, proxy string, seed int) {
	t.Parallel()
	result := h.run(t, trial{proxy: proxy, application: []string{"python3", leaderApp}, store: "s3", faults: "owner", seed: seed})
	require.Equal(t, exitPass, result.code, "exit code of the harness")
	handedOver := strings.Contains(replicaLogs(t, result.dir), "handing over to a replica with a higher priority")
	require.True(t, handedOver, "no leader has handed over to a higher priority")
}

// replicaCommand returns the command of a trial's replicas, which keep their databases at location.
func (h harness) replicaCommand(tr trial, location string) []string {
	proxy := []string{
		tr.proxy, "proxy", "--service", "notes", "--sqlite", location,
		"--sqlite-retention", cmp.Or(tr.retention, "3s"), // so that garbage is deleted during the run
		"--log-level", "debug", "--log-format", "text",
	}
	if slices.Contains(tr.application, leaderApp) {
		// The replicas h1 to h5 get the priorities 1 to 5, so the spares take the lead when they join.
		withPriority := []string{"sh", "-c", `export LEASENODE_PRIORITY="${LEASENODE_HOLDER#h}"; exec "$@"`, "sh"}
		return slices.Concat(withPriority, proxy, []string{"--key", "main", "--"}, tr.application)
	}
	proxy = append(proxy, "--key", "/tenants/{key}/")
	if tr.proxy != h.leasenode { // with low thresholds, tenants also fall asleep before all their garbage is due
		proxy = append(proxy, "--idle-timeout", "2s")
	}
	if slices.Contains(tr.application, mixedApp) { // only a start callback can choose the page size
		proxy = append(proxy, "--callback", "/events")
	}
	if slices.Contains(tr.application, alarmsApp) {
		proxy = append(proxy, "--alarm", "/alarm")
	}
	if tr.environment != "" {
		proxy = slices.Concat(savingEnvironment(tr.environment, location), proxy)
	}
	return slices.Concat(proxy, []string{"--"}, tr.application)
}

// replicaLogs returns the logs of a trial's replicas.
func replicaLogs(t *testing.T, dir string) (text string) {
	paths, err := filepath.Glob(filepath.Join(dir, "holders", "*.log"))
	require.NoError(t, err)
	for _, path := range paths {
		log, err := os.ReadFile(path)
		require.NoError(t, err)
		text += string(log)
	}
	return text
}

// runDir returns a directory in memory, so that trials do not wait for each other's fsync. If the
// test fails, it is copied to bin/failures.
func runDir(t *testing.T) string {
	dir := memdir.New(t)
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		saved := filepath.Join("bin", "failures", t.Name())
		require.NoError(t, os.RemoveAll(filepath.Join(root, saved)))
		require.NoError(t, os.CopyFS(filepath.Join(root, saved), os.DirFS(dir)))
		t.Logf("the report and the logs are in %s", saved)
	})
	return dir
}
