package tenants

import (
	"net/http"
	"net/http/httptest"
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
	r := results{figures: map[string][]float64{}}
	for _, value := range []float64{1, 2, 2, 2, 1} {
		r.check("ratio", value, atMost(1.5))
	}
	targets := r.report("").Targets
	if len(targets) != 1 || targets[0].Verdict != report.Missed {
		t.Errorf("targets = %v, want one that is missed", targets)
	}
}
