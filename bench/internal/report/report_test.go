package report_test

import (
	"flag"
	"math"
	"os"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/bench/internal/report"
)

var update = flag.Bool("update", false, "update the golden file")

// rows covers rates, latencies, a worst case and a missing peer.
func rows() []report.Row {
	acquire := report.Section{Title: "Acquire", Text: "Each client acquires new keys."}
	failover := report.Section{Title: "Failover"}
	return []report.Row{
		{
			Section: acquire, Work: "rate of 128 clients", Unit: report.PerSecond,
			Figures: map[report.System][]float64{
				report.Etcd: {2000, 2500, 2100}, report.ZooKeeper: {11600, 11000, 12000}, report.Leasenode: {12000, 12500, 11000},
			},
		},
		{
			Section: acquire, Work: "p50 of 1 client", Unit: report.Milliseconds,
			Figures: map[report.System][]float64{report.Etcd: {2.7, 2.8, 3}, report.Leasenode: {1.35, 1.4, 1.2}},
			Notes:   map[report.System]string{report.ZooKeeper: "not installed"},
		},
		{
			Section: failover, Work: "worst outage", Unit: report.Seconds, Aggregate: report.Max,
			Figures: map[report.System][]float64{report.Etcd: {1.2, 1.6, 1.3}, report.Leasenode: {0.05, 0.2}},
		},
		{Section: acquire, Work: "a line | in a cell", Notes: map[report.System]string{report.Leasenode: "timed out"}},
	}
}

func TestRatioComparesAggregates(t *testing.T) {
	ratio, ok := rows()[0].Ratio(report.Etcd)
	if !ok || ratio.Value != 12000.0/2100 || ratio.Low != 5 || ratio.High != 6 {
		t.Errorf("Ratio() = %+v, %v, want 12000/2100 in a range of 5 to 6", ratio, ok)
	}
	ratio, ok = rows()[2].Ratio(report.Etcd)
	if !ok || ratio.Value != 0.2/1.6 || !math.IsNaN(ratio.Low) {
		t.Errorf("Ratio() = %+v, %v, want 0.2/1.6 without a range", ratio, ok)
	}
	if _, ok := rows()[1].Ratio(report.ZooKeeper); ok {
		t.Error("Ratio succeeded for a missing system")
	}
	zero := report.Row{Figures: map[report.System][]float64{report.Etcd: {0}, report.Leasenode: {1}}}
	if _, ok := zero.Ratio(report.Etcd); ok {
		t.Error("Ratio succeeded with a zero divisor")
	}
}

func TestDocument(t *testing.T) {
	document := report.Document{
		Facts:   []report.Fact{{"CPU", "an example"}, {"command", "`make bench-peers`"}},
		Results: rows(),
		Rest: []report.Row{{
			Section: report.Section{Title: "20 idle locks"}, Work: "written by the leader", Unit: report.GigabytesPerDay,
			Figures: map[report.System][]float64{report.Etcd: {0}, report.Leasenode: {1.1}},
		}},
		Costs: []report.Row{{
			Section: report.Section{Title: "Acquire, 128 clients"}, Work: "leader CPU", Unit: report.Microseconds,
			Figures: map[report.System][]float64{report.Etcd: {172}, report.Leasenode: {67}},
		}},
		Faults: []string{"etcd, get: 2 calls failed,\nthe first: timeout"},
	}
	const golden = "testdata/document.golden"
	got := document.Report().Markdown()
	if *update {
		if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("the document differs from %s (-update regenerates it):\n%s", golden, got)
	}
}

func TestDocumentOmitsEmptySections(t *testing.T) {
	text := report.Document{Results: rows()}.Report().Markdown()
	for _, heading := range []string{"Errors", "Cost per write"} {
		if strings.Contains(text, heading) {
			t.Errorf("the document contains the empty section %q", heading)
		}
	}
}
