package sqlitetest_test

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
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
	"github.com/leasenode/leasenode/internal/test/testsize"
)

const root = "../../.."

var (
	seeds = flag.Int("seeds", 0, "how many seeds to run for each application and store; 0 skips the test")
	first = flag.Int("first", 1, "the first seed")
)

// mixedApp makes the kinds of write that the examples do not.
const mixedApp = "jepsen-like/internal/sqlitetest/testdata/mixed.py"

// alarmsApp adds each note in the handler of an alarm.
const alarmsApp = "jepsen-like/internal/sqlitetest/testdata/alarms.py"

// leaderApp runs as one leader, on replicas with different priorities.
const leaderApp = "jepsen-like/internal/sqlitetest/testdata/leader.py"

var stores = []string{"dir", "s3"}

var applications = map[string][]string{
	"node":   {"node", "examples/node/app.mjs"},
	"python": {"python3", "examples/python/app.py"},
	"alarms": {"python3", alarmsApp},
	"mixed":  {"python3", mixedApp},
}

// evidence has the log line which shows that a trial has exercised the subject of its application.
var evidence = map[string]string{
	"alarms":     "an alarm has rung",
	"mixed":      "has had every kind of write",
	"priorities": "handing over to a replica with a higher priority",
}

// The applications must lose no data, on either store. To show that the harness would notice a loss,
// the test first runs the controls: proxies that were built without one safety rule, and must fail.
func TestSQLiteChaos(t *testing.T) {
	testsize.Full(t, "runs the harness on the real clock")
	if *seeds == 0 {
		t.Skip(`takes minutes; run "make chaos-sqlite"`)
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { _ = binaries.Remove() })
	server, err := seaweed.Start(t.Context(), t.TempDir())
	require.NoError(t, err)
	t.Cleanup(server.Stop)
	h := harness{path: binaries.Chaosnode(t), leasenode: binaries.Leasenode(t), s3: server}
	proxy := filepath.Join(t.TempDir(), "leasenode")
	build(t, mutants.Mutant{Name: "low-thresholds"}, proxy) // before any run starts, because the compiler would starve it
	covered := map[string]*coverage{"dir": {}, "s3": {}}

	// The containment cases can fail on time alone, so they run beside the controls, which are the lightest.
	cases := slices.Concat(h.containmentCases(), h.controlCases(t))
	for _, store := range stores {
		cases = append(cases, testCase{"commands-" + store, func(t *testing.T) verdict { return h.runCommands(t, proxy, store) }})
	}
	for seed := *first; seed < *first+*seeds; seed++ {
		cases = append(cases, h.applicationCases(proxy, seed, covered)...)
	}
	runCases(t, cases)
	for _, store := range stores {
		covered[store].check(t, store)
	}
}

// containmentCases measure the time to recover, so they use the thresholds of a release.
func (h harness) containmentCases() (cases []testCase) {
	faults := map[string]string{"dir": "lose-peer,lose-store", "s3": "lose-cluster,lose-store"}
	for _, store := range stores {
		cases = append(cases, testCase{"containment-" + store, func(t *testing.T) verdict {
			result := h.run(t, trial{
				proxy: h.leasenode, application: applications["node"], store: store, faults: faults[store], seed: *first,
			})
			if result.verdict() == passed {
				require.Regexp(t, `pass +containment +2 faults`, result.output)
			}
			return result.verdict()
		}})
	}
	return cases
}

// controlCases builds the controls that -run selects.
func (h harness) controlCases(t *testing.T) (cases []testCase) {
	for _, c := range controls() {
		name, proxy := "control-"+c.Name, filepath.Join(t.TempDir(), "leasenode")
		if !t.Run(name+"-build", func(t *testing.T) { build(t, c.Mutant, proxy) }) {
			t.FailNow()
		}
		cases = append(cases, testCase{name, func(t *testing.T) verdict {
			t.Logf("the harness must find lost writes in a proxy without this rule: %s", c.Rule)
			tr := trial{proxy: proxy, application: applications["node"], store: "s3", faults: c.faults, seed: *first}
			return h.run(t, tr).controlVerdict()
		}})
	}
	return cases
}

// applicationCases runs each application on each store.
func (h harness) applicationCases(proxy string, seed int, covered map[string]*coverage) (cases []testCase) {
	for round := range stores {
		for i, name := range slices.Sorted(maps.Keys(applications)) {
			store := stores[(round+i)%len(stores)] // the stores alternate, so that SeaweedFS rarely has three cases at once
			tr := trial{proxy: proxy, application: applications[name], store: store, faults: "owner", seed: seed}
			if name == "python" && store == "s3" && seed%2 == 1 { // the two take turns, to add no time
				name, tr.application = "priorities", []string{"python3", leaderApp}
			}
			cases = append(cases, testCase{fmt.Sprintf("%s-%s-%d", name, store, seed), func(t *testing.T) verdict {
				result := h.run(t, tr)
				logs := replicaLogs(t, result.dir)
				if name != "priorities" { // a single leader does not use all the mechanisms of tenants
					covered[store].add(logs)
				}
				if name != "alarms" {
					require.False(t, strings.Contains(logs, evidence["alarms"]), "an alarm has rung that nobody set")
				}
				if !strings.Contains(logs, evidence[name]) {
					t.Logf("no replica has logged %q", evidence[name])
					return result.verdict().withoutEvidence()
				}
				return result.verdict()
			}})
		}
	}
	return cases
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
	dir := memdir.New(t) // so that trials do not wait for each other's fsync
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
	result := outcome{code: cmd.ProcessState.ExitCode(), output: string(output), dir: dir}
	t.Cleanup(func() {
		if t.Failed() || result.verdict() == inconclusive {
			saveRun(t, dir)
		}
	})
	return result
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

// saveRun copies the directory of a trial to bin/failures.
func saveRun(t *testing.T, dir string) {
	saved := filepath.Join("bin", "failures", t.Name())
	require.NoError(t, os.RemoveAll(filepath.Join(root, saved)))
	require.NoError(t, os.CopyFS(filepath.Join(root, saved), os.DirFS(dir)))
	t.Logf("the report and the logs are in %s", saved)
}
