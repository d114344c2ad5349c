package tenants

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// The benchmark reaches its local S3 server through a link, a proxy that adds latency and counts the requests.
func TestS3LinkDelaysAndCounts(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	link, err := startS3Link(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()
	began := time.Now()
	if _, err := sut.Fetch(t.Context(), link.URL); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < s3Delay {
		t.Errorf("the request took %v, want at least %v", took, s3Delay)
	}
	if got := link.requests.Load(); got != 1 {
		t.Errorf("counted %d requests, want 1", got)
	}
}

// A proxy can serve one tenant for every 8 file descriptors of its limit. The benchmark has at most four proxies.
func TestProxiesFor(t *testing.T) {
	for limit, want := range map[uint64]int{65536: 1, 32768: 2, 16384: 3} {
		if got, err := proxiesFor(5000, limit); got != want {
			t.Errorf("proxiesFor(5000, %d) = %d, %v, want %d", limit, got, err, want)
		}
	}
	if _, err := proxiesFor(5000, 1024); err == nil {
		t.Error("proxiesFor(5000, 1024) succeeded")
	}
}

// After a tenant has moved, its new owner must report all rows that the previous owner had.
func TestSuccessorNeedsAllRows(t *testing.T) {
	successor := owner{pid: 2, epoch: 2, rows: 4}
	if err := successor.checkReplaces(owner{pid: 1, epoch: 1, rows: 4}); err != nil {
		t.Error(err)
	}
	if err := successor.checkReplaces(owner{pid: 1, epoch: 1, rows: 5}); err == nil {
		t.Error("a successor that lacks a row is accepted")
	}
}

// Five measurements of one figure make one target in the report. Their median is 2, so a limit of 1.5 is missed.
func TestRepeatedCheckIsOneTargetForTheMedian(t *testing.T) {
	var r results
	r.begin(report.Section{Title: "Writes"})
	for _, value := range []float64{1, 2, 2, 2, 1} {
		r.check("S3, ratio", value, atMost(1.5))
	}
	targets := r.report("").Targets
	if len(targets) != 1 || targets[0].Verdict != report.Missed {
		t.Errorf("targets = %v, want one that is missed", targets)
	}
}

// A figure's name gives its column and its row. Only a column that has targets is followed by a column for them.
func TestFiguresFormATable(t *testing.T) {
	var r results
	r.begin(report.Section{Title: "Writes"})
	r.record("directory, write, ms", 4)
	r.check("S3, write, ms", 28, atMost(20))
	r.require("S3, requests", exactly(1))
	const want = `| figure | directory | S3 | target |
| --- | --- | --- | --- |
| write, ms | 4 | 28 | ≤ 20: **missed** |
| requests |  | nothing | = 1: **missed** |
`
	if got := r.report("").Body; !strings.HasSuffix(got, want) {
		t.Errorf("got %s\nwant\n%s", got, want)
	}
}

// A sanity check counts as a target, but the report names it only if it fails.
func TestSanityCheckIsShownOnlyIfItFails(t *testing.T) {
	for replaced, wantFailure := range map[float64]bool{3: false, 2: true} {
		var r results
		r.begin(report.Section{Title: "Leader faults"})
		r.sanityCheck("leaders replaced", replaced, atLeast(3))
		out := r.report("")
		if err := out.Targets.Check(); (err != nil) != wantFailure {
			t.Errorf("%v replaced: Check() = %v, want an error: %v", replaced, err, wantFailure)
		}
		if text := out.Markdown(); strings.Contains(text, "leaders replaced") != wantFailure {
			t.Errorf("%v replaced: want the check to be named: %v\n%s", replaced, wantFailure, text)
		}
	}
}
