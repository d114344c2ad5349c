package tenants

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

func startTestLink(t *testing.T, handler http.HandlerFunc) *s3Link {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	link, err := startS3Link(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(link.Close)
	return link
}

func TestS3LinkDelaysAndCountsBytes(t *testing.T) {
	link := startTestLink(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body[:len(body)/2])
	})
	moved, err := link.trafficOf(t.Context(), func() error {
		began := time.Now()
		response, err := link.Client().Post(link.URL, "", bytes.NewReader(make([]byte, bytesPerMB)))
		if err != nil {
			return err
		}
		if took := time.Since(began); took < s3Delay {
			t.Errorf("the request took %v, want at least %v", took, s3Delay)
		}
		_, err = io.Copy(io.Discard, response.Body)
		return errors.Join(err, response.Body.Close())
	})
	if want := (traffic{up: 1, down: 0.5}); moved != want || err != nil {
		t.Errorf("trafficOf() = %+v, %v, want %+v", moved, err, want)
	}
}

func TestS3LinkLeavesOutManifestAndBackground(t *testing.T) {
	arrived, release := make(chan struct{}), make(chan struct{})
	link := startTestLink(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/background" {
			close(arrived)
			<-release
		}
	})
	fetch := func(path string) error {
		_, err := sut.Fetch(t.Context(), link.URL+path)
		return err
	}
	if err := fetch("/earlier"); err != nil {
		t.Fatal(err)
	}
	background := make(chan error)
	calls, err := link.callsDuring(t.Context(), func() error {
		go func() { background <- fetch("/background") }()
		<-arrived
		return errors.Join(fetch("/first"), fetch("/prefix"+manifest), fetch("/second"))
	})
	close(release)
	if err := errors.Join(err, <-background); err != nil {
		t.Fatal(err)
	}
	// The read of the manifest is a round trip here, because the next request has waited for it.
	if requests, trips := requestsAmong(calls), roundTrips(calls); requests != 2 || trips != 3 {
		t.Errorf("%d requests in %d round trips, want 2 in 3", requests, trips)
	}
	if requests, reads := link.requests.Load(), link.manifestReads.Load(); requests != 4 || reads != 1 {
		t.Errorf("counted %d requests and %d reads of the manifest, want 4 and 1", requests, reads)
	}
}

func TestRoundTripsCountConcurrentCallsOnce(t *testing.T) {
	var calls []call
	for _, seconds := range [][2]int64{{0, 10}, {1, 11}, {12, 22}, {2, 23}, {23, 33}} {
		calls = append(calls, call{began: time.Unix(seconds[0], 0), ended: time.Unix(seconds[1], 0)})
	}
	if got := roundTrips(calls); got != 3 {
		t.Errorf("roundTrips() = %d, want 3", got)
	}
}

// Each connection carries 10 MB. Up to four are limited by their own rate, and more by the total.
func TestPaceLimitsEachConnectionAndTheTotal(t *testing.T) {
	body := make([]byte, 10*bytesPerMB)
	for connections, want := range map[int]time.Duration{1: 200, 4: 200, 8: 400} {
		synctest.Test(t, func(t *testing.T) {
			shared, began := pace{rate: totalRate}, time.Now()
			err := each(connections, func(int) error {
				_, err := io.Copy(io.Discard, shared.limit(bytes.NewReader(body)))
				return err
			})
			want *= time.Millisecond
			if took := time.Since(began); took < want-2*burst || took > want || err != nil {
				t.Errorf("%d connections took %v, %v, want about %v", connections, took, err, want)
			}
		})
	}
}

// The application responds to every write with two rows, so the second response lacks a row. That is not retried.
func TestWritersDetectLostRows(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(sqliteapp.RowsHeader, "2")
		fmt.Fprint(w, "1 1")
	}))
	defer server.Close()
	w := newWriters(&service{client: server.Client(), addrs: []string{server.Listener.Addr().String()}}, 0)
	if err := w.write(t.Context(), 0, 2); err != nil {
		t.Fatal(err)
	}
	if err := w.write(t.Context(), 0, 1); !errors.Is(err, errLostRows) {
		t.Errorf("write() = %v, want %v", err, errLostRows)
	}
}

// An outage can begin between two writes, so the longest write would understate it.
func TestWritersMeasureTheGapBetweenWrites(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "1 1") }))
	defer server.Close()
	s := &service{mode: withoutState, client: server.Client(), addrs: []string{server.Listener.Addr().String()}}
	w := newWriters(s, 0)
	w.lastAcknowledged = time.Now().Add(-time.Hour)
	if err := errors.Join(w.write(t.Context(), 0, 1), w.write(t.Context(), 0, 1)); err != nil {
		t.Fatal(err)
	}
	if w.longestGap < time.Hour || time.Since(w.lastAcknowledged) >= time.Hour {
		t.Errorf("the longest gap is %v, and the last write was at %v", w.longestGap, w.lastAcknowledged)
	}
}

// A proxy can serve about one tenant for every 9 file descriptors of its limit. The benchmark has at most four proxies.
func TestProxiesFor(t *testing.T) {
	for limit, want := range map[uint64]int{65536: 1, 32768: 2, 20000: 3, 16384: 3} {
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

func TestLostTenantFailsOverloadRun(t *testing.T) {
	for _, lost := range []float64{0, 1} {
		var s OverloadSuite
		s.results.begin(report.Section{Title: "Flood"})
		s.results.check("http, "+lostTenants, lost, exactly(0))
		if _, err := s.report(); (err != nil) != (lost > 0) {
			t.Errorf("report() = %v after %v lost tenants", err, lost)
		}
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
