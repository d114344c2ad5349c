package report_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
	"github.com/leasenode/leasenode/lease"
)

// reportDir returns a report directory. Set REPORT_DIR to keep it.
func reportDir(t *testing.T, name string) string {
	t.Helper()
	dir := filepath.Join(cmp.Or(os.Getenv("REPORT_DIR"), t.TempDir()), name)
	require.NoError(t, os.MkdirAll(dir, 0o755))
	return dir
}

// exampleRun returns a run with faults and events. wrap may inject a bug into the store.
func exampleRun(length time.Duration, clients int, keys []string, wrap func(lease.Store) lease.Store) history.Run {
	run := historytest.Generate(historytest.Setup{
		Seed:     7,
		Clients:  clients,
		Keys:     keys,
		Length:   length,
		Loss:     8,
		Attempts: 1,
		Wrap:     wrap,
	})
	run.Info.Name = "chaos"
	run.Info.Options = map[string]string{"faults": "all", "nodes": "3", "time": length.String(), "out": "results"}
	kinds := []string{"isolate one", "kill -9", "latency", "stop", "one-way loss"}
	// Add a fault of 2 to 6 s every 5 s. They are only there to be drawn.
	for i := range int(length / (5 * time.Second)) {
		from := time.Duration(i)*5*time.Second + time.Second
		node := run.Info.Nodes[i%3]
		fault := history.Fault{
			Kind:    kinds[i%len(kinds)],
			Targets: []string{node},
			From:    from,
			Until:   from + time.Duration(2+i%5)*time.Second,
		}
		run.Faults = append(run.Faults, fault)
		switch fault.Kind {
		case "kill -9":
			run.Events = append(run.Events,
				history.NodeEvent{Node: node, What: "killed", At: fault.From},
				history.NodeEvent{Node: node, What: "started", At: fault.Until})
		case "stop":
			run.Events = append(run.Events,
				history.NodeEvent{Node: node, What: "stopped", At: fault.From},
				history.NodeEvent{Node: node, What: "continued", At: fault.Until})
		}
	}
	return run
}

func keys(n int) []string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprintf("tenant-%d/orders", i+1))
	}
	return all
}

// writeReport checks run, writes its report to dir, and returns the verdict and the page.
func writeReport(t *testing.T, dir string, run history.Run, o check.Options) (check.Verdict, string) {
	t.Helper()
	o.PerKey = cmp.Or(o.PerKey, polltest.Limit())
	verdict := check.Run(run, o)
	require.NoError(t, report.Write(dir, run, verdict))
	page, err := os.ReadFile(filepath.Join(dir, report.FileName))
	require.NoError(t, err)
	return verdict, string(page)
}

// visualizations returns the extra pages that porcupine, the linearizability checker, draws for failing keys.
func visualizations(t *testing.T, dir string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, "porcupine-*.html"))
	require.NoError(t, err)
	return found
}

func TestReportShowsWhichNodeLedWhen(t *testing.T) {
	run := history.Run{Info: history.Info{Length: 9 * time.Second}, Events: []history.NodeEvent{
		{Node: "n1", What: history.BecameLeader, At: 1 * time.Second, Detail: "term=2"},
		{Node: "n1", What: history.LostLeadership, At: 2 * time.Second},
		{Node: "n2", What: history.BecameLeader, At: 3 * time.Second, Detail: "term=3"},
		{Node: "n1", What: "killed", At: 4 * time.Second},
		{Node: "n2", What: "killed", At: 5 * time.Second},
		{Node: "n1", What: history.BecameLeader, At: 6 * time.Second, Detail: "term=4"},
	}}
	_, page := writeReport(t, reportDir(t, "leaders"), run, check.Options{})
	require.Contains(t, page, `"terms":[{"f":1000,"u":2000,"text":"term=2"},{"f":6000,"u":9000,"text":"term=4"}]},{"name":"n2"`)
	require.Contains(t, page, `"terms":[{"f":3000,"u":5000,"text":"term=3"}]`)
}

func TestReportOfPassingRun(t *testing.T) {
	dir := reportDir(t, "pass")
	verdict, page := writeReport(t, dir, exampleRun(time.Minute, 16, keys(6), nil), check.Options{
		Skip: map[string]string{"watch": "no watchers"},
	})
	if verdict.Status() != check.Pass {
		t.Fatalf("want PASS, got %s", verdict.Summary())
	}
	for _, want := range []string{
		">PASS</div>",
		"the cluster passed its lease checks",
		"changes of owner",
		"tenant-3/orders",
		"isolate one",
		"kill -9",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	if found := visualizations(t, dir); len(found) != 0 {
		t.Errorf("visualizations = %v, want none for passing keys", found)
	}
}

func TestReportOfFailingRun(t *testing.T) {
	dir := reportDir(t, "fail")
	run := exampleRun(time.Minute, 16, keys(6), conformance.BrokenStores()["RenewsAfterExpiry"])
	verdict, page := writeReport(t, dir, run, check.Options{})
	if verdict.Status() != check.Fail {
		t.Fatalf("want FAIL, got %s", verdict.Summary())
	}
	found := visualizations(t, dir)
	for _, want := range []string{">FAIL</div>", `id="v1"`, `data-show="1"`, `href="porcupine-1.html"`} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	if len(found) == 0 {
		t.Error("no visualization of a failing key")
	}
}

func TestReportSizeIsLimited(t *testing.T) {
	length := 4 * time.Minute
	ops := 60_000
	perKey := 2 * time.Second
	if testing.Short() {
		length = 20 * time.Second
		ops = 20_000
		perKey = 100 * time.Millisecond
	}
	run := exampleRun(length, 40, keys(20), conformance.BrokenStores()["ForgetsForAnyone"])
	// Pad the run with failed reads, which are cheap to check.
	for n := len(run.Ops); len(run.Ops) < ops; n++ {
		op := run.Ops[n%1000]
		op.ID = n + 1_000_000
		op.Kind = history.Get
		op.Outcome = history.Unavailable
		run.Ops = append(run.Ops, op)
	}
	_, page := writeReport(t, reportDir(t, "long"), run, check.Options{PerKey: perKey})
	if limit := 2 << 20; len(page) > limit {
		t.Errorf("the page has %d bytes for %d operations, want at most %d", len(page), len(run.Ops), limit)
	}
}

// The test puts markup into the texts of a run. Its store has a bug, so that visualizations are written too.
func TestHTMLIsEscaped(t *testing.T) {
	const injection = `</script><img src=x onerror="boom()">'"` + "\u2028" + `{{.}}`
	run := exampleRun(20*time.Second, 4, []string{injection}, conformance.BrokenStores()["RenewsAfterExpiry"])
	for i := range run.Ops {
		if run.Ops[i].Record.Owner != "" {
			run.Ops[i].Record.Owner += injection
		}
		if run.Ops[i].Owner != "" {
			run.Ops[i].Owner += injection
		}
	}
	run.Info.Name, run.Info.Options = injection, map[string]string{injection: injection}
	run.Info.Nodes = []string{injection}
	run.Faults[0].Kind = injection
	run.Faults[0].Detail = injection
	run.Events = append(run.Events, history.NodeEvent{Node: injection, What: injection, Detail: injection})
	run.Recoveries = append(run.Recoveries, history.Recovery{Node: injection, Served: -1})
	dir := reportDir(t, "evil")
	_, page := writeReport(t, dir, run, check.Options{Skip: map[string]string{"watch": "no watchers"}})
	pages := map[string]string{report.FileName: page}
	for _, path := range visualizations(t, dir) {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		pages[path] = string(content)
	}
	if len(pages) < 2 {
		t.Error("no visualization was written")
	}
	for name, text := range pages {
		// Each page has exactly one script of its own.
		if strings.Contains(text, "<img") || strings.Count(text, "</script>") != 1 {
			t.Errorf("%s contains an unescaped key or owner", name)
		}
		if found := stateAsMarkup.FindString(text); found != "" {
			t.Errorf("%s puts an owner into a page as HTML: %.200s", name, found)
		}
	}
}

// stateAsMarkup matches a JSON string StateDescription that contains "<", which JSON writes as \u003c. porcupine's
// script assigns that string to innerHTML, so JSON's escaping is not enough.
var stateAsMarkup = regexp.MustCompile(`"StateDescription":"(?:[^"\\]|\\.)*?\\u003c`)

// Probes are the requests by which the harness measures a node's recovery, from a client such as "probe-n1". The report
// must count them separately. That leaves 4 operations of 3 clients: 2 succeeded (50%), and with the invalid one, 3
// have a definite result (75%).
func TestProbesAreNotCounted(t *testing.T) {
	run := history.Run{Info: history.Info{Seed: 1}}
	add := func(client string, outcome history.Outcome, times int) {
		for range times {
			run.Ops = append(run.Ops, history.Op{
				ID:       len(run.Ops) + 1,
				Client:   client,
				Kind:     history.GetStale,
				Key:      "of " + client,
				Outcome:  outcome,
				Attempts: 1,
				Return:   1,
			})
		}
	}
	add("c1", history.OK, 2)
	add("probe", history.Invalid, 1) // a client of that name
	add("c2", history.Unavailable, 1)
	add("probe-n1", history.Unavailable, 300)
	_, page := writeReport(t, reportDir(t, "probes"), run, check.Options{})
	for _, want := range []string{
		"<dt>operations</dt><dd>4</dd>", "<dt>recovery probes</dt><dd>300</dd>", "<dt>keys</dt><dd>3</dd>", "<dt>clients</dt><dd>3</dd>",
		"75.0% completed with a definite result, and 50.0% succeeded.", ">unavailable 1<",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

// The timeline has no row for a probe's key. The page's script must also give snapshots symbols of their own, so that
// they do not look like a killed node.
func TestTimelineShowsOnlyWorkloadKeys(t *testing.T) {
	run := history.Run{Info: history.Info{Seed: 1}}
	for _, op := range []history.Op{{Client: "c1", Key: "of-a-client"}, {Client: "probe-n1", Key: "of-a-probe"}} {
		op.Record.Key = op.Key
		op.ID = len(run.Ops) + 1
		op.Kind = history.GetStale
		op.Outcome = history.OK
		op.Attempts = 1
		op.Return = 1
		run.Ops = append(run.Ops, op)
	}
	_, page := writeReport(t, reportDir(t, "lines"), run, check.Options{})
	if !strings.Contains(page, `of-a-client`) || strings.Contains(page, `"name":"of-a-probe"`) {
		t.Error("want a timeline row for the client's key and none for the probe's")
	}
	for _, want := range []string{
		"'snapshot taken': ['◆'", "'snapshot installed': ['◇'", "killed: ['✕'", "`process ${node.name}`",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

// Keys with violations come first, and among equals, the user's workload comes before the harness's clients. Here a and
// b belong to clients, and x, y and z to the workload. b and z have violations. So the violations must be listed as z,
// b, and the timeline's rows as z, b, x, y, a.
func TestReportStartsWithViolationsAndWorkloadKeys(t *testing.T) {
	run := history.Run{
		Ops:        []history.Op{{Client: "c1", Key: "a"}, {Client: "c1", Key: "b"}},
		LocalViews: []history.LocalView{{Key: "y"}},
		Writes:     []history.Write{{Key: "z"}},
		Requests:   []history.Request{{Key: "x"}},
	}
	verdict := check.Verdict{
		Checks: []check.Check{{Status: check.Fail, Found: 2, Violations: []check.Violation{{Key: "b"}, {Key: "z"}}}},
	}
	dir := reportDir(t, "order")
	require.NoError(t, report.Write(dir, run, verdict))
	page, err := os.ReadFile(filepath.Join(dir, report.FileName))
	require.NoError(t, err)
	order := `(?s)<code>z<.*<code>b<.*"name":"z".*"name":"b".*"name":"x".*"name":"y".*"name":"a"`
	if !regexp.MustCompile(order).Match(page) {
		t.Errorf("the page does not match %s", order)
	}
}

func TestReportOfEmptyRun(t *testing.T) {
	_, page := writeReport(t, reportDir(t, "empty"), history.Run{}, check.Options{
		Skip: map[string]string{"watch": "no watchers"},
	})
	if !strings.Contains(page, ">INCONCLUSIVE</div>") {
		t.Error("an empty run is not reported as INCONCLUSIVE")
	}
}

func TestInconclusiveReasonPrecedesTheTimeline(t *testing.T) {
	_, page := writeReport(t, reportDir(t, "inconclusive"), history.Run{}, check.Options{RequireEvidence: true})
	if top, _, _ := strings.Cut(page, `id="timeline"`); !strings.Contains(top, "increase --time or --holders") {
		t.Error("no advice above the timeline")
	}
}

func TestWriteFailsWithoutDirectory(t *testing.T) {
	if err := report.Write(filepath.Join(t.TempDir(), "none"), history.Run{}, check.Verdict{}); err == nil {
		t.Error("Write() to a missing directory succeeded, want an error")
	}
}
