package gray

import (
	"errors"
	"flag"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

func TestFlags(t *testing.T) {
	for line, want := range map[string]int{"": 44, "--faults peer-rtt=900ms,leader-off --repeat 2": 4} {
		c := &Suite{}
		err := suite.Parse(c, &flag.FlagSet{}, strings.Fields(line))
		if _, rounds := plan(c); err != nil || len(rounds) != want {
			t.Errorf("%q: %d rounds, %v; want %d", line, len(rounds), err, want)
		}
	}
}

// Each case simulates ten writes per second, with a fault that begins after the first second. The latency never means
// that the writes fail. The test checks two measurements:
//
//	gap        the longest time without a successful write
//	recovered  the time from the fault to the end of the first good second that only good seconds follow; in a good
//	           second, the latency is at most twice the latency before the fault
func TestGapAndRecovery(t *testing.T) {
	const interval = 100 * ms // between writes
	for name, c := range map[string]struct {
		latencies      []time.Duration // for each second
		gap, recovered time.Duration
	}{
		"outage": {
			latencies: []time.Duration{ms, never, ms},
			gap:       interval + time.Second,
			recovered: 2 * time.Second,
		},
		"outage to the end": {
			latencies: []time.Duration{ms, never, never},
			gap:       3*time.Second - 901*ms, // from the last success to the end
			recovered: never,
		},
		"leadership transfer": {
			latencies: []time.Duration{ms, 81 * ms, 81 * ms, 2 * ms},
			gap:       interval + 80*ms, // the latency rises by 80 ms
			recovered: 3 * time.Second,
		},
		"one fast second": {
			latencies: []time.Duration{ms, ms, 3 * ms, 3 * ms},
			gap:       interval + 2*ms,
			recovered: never, // the latency does not stay low
		},
	} {
		var all writes
		start := time.Now()
		at := start
		for _, latency := range c.latencies {
			for range time.Second / interval {
				all = append(all, write{at, latency})
				at = at.Add(interval)
			}
		}
		if r := all.result(span{start.Add(time.Second), at}); r.Gap != c.gap || r.Recovered != c.recovered {
			t.Errorf("%s: gap %v, recovered %v; want %v, %v", name, r.Gap, r.Recovered, c.gap, c.recovered)
		}
	}
}

// Each kind of fault has a target, such as a limit on the gap or on the number of elections. A case gives the kind,
// leasenode's result in each round, and the expected verdict. One bad round misses the target. The poor result of etcd
// is only shown for comparison, and must not affect the verdict.
//
// In a result, Succeeded counts writes, Stopped the owners that had to stop working, and Exits the nodes that exited.
func TestTargets(t *testing.T) {
	for _, c := range []struct {
		kind    kind
		results []result
		want    report.Verdict
	}{
		{peerRTT, []result{{Succeeded: 1, Elections: 1}}, report.Met},
		{peerRTT, []result{{Succeeded: 1, Elections: 2}}, report.Missed},
		{peerRTT, []result{{Stopped: 1}, {Succeeded: 1}}, report.Missed},
		{peerRTT, []result{{Succeeded: 1, Exits: 1}}, report.Missed},
		{peerRTT, []result{{Sent: 1}}, report.Missed},
		{busy, []result{{Succeeded: 1, Elections: 1}}, report.Missed},
		{leaderKilled, []result{{Gap: 2 * time.Second}}, report.Met},
		{leaderOff, []result{{Gap: ms}, {Gap: ms, Stopped: 1}}, report.Missed},
		{fsyncLeader, []result{{Recovered: 10 * time.Second}}, report.Met},
		{fsyncLeader, []result{{Recovered: never}}, report.Missed},
		{diskDegrades, []result{{Gap: 2999 * ms}}, report.Met},
		{diskDegrades, []result{{Gap: 3000 * ms}}, report.Missed},
		{diskDegrades, []result{{Stopped: 1}}, report.Missed},
		{stallAll, []result{{Stopped: 20, OwnersBack: 2 * time.Second}}, report.Met},
		{stallAll, []result{{OwnersBack: 2001 * ms}}, report.Missed},
		{stallAll, []result{{Exits: 1}}, report.Missed},
	} {
		f := fault{Kind: c.kind}
		r, err := new(Suite).report([]*row{
			{fault: f, system: "leasenode", results: c.results},
			{fault: f, system: etcd, results: []result{{Gap: time.Second, Exits: 1, Stopped: 1, Version: "etcd 1.2.3"}}},
		})
		if lostLease := c.kind != stallAll && summarize(c.results).Stopped > 0; (err != nil) != lostLease {
			t.Errorf("%v: report() = %v, want an error only for a lost lease", f, err)
		}
		text := r.Markdown()
		for _, want := range []string{"etcd 1.2.3", "| " + string(c.want)} {
			if !strings.Contains(text, want) {
				t.Errorf("want %q in:\n%s", want, text)
			}
		}
		wantErr := c.want != report.Met
		if err := r.Targets.Check(); (err != nil) != wantErr {
			t.Errorf("Check() = %v, want an error: %v\n%s", err, wantErr, text)
		}
	}
}

func TestFailedTrialFailsRun(t *testing.T) {
	if _, err := new(Suite).report([]*row{{fault: fault{Kind: healthy}, system: etcd, err: io.EOF}}); !errors.Is(err, io.EOF) {
		t.Errorf("report() = %v, want the trial's error", err)
	}
}
