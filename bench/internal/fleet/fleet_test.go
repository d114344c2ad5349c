package fleet

import (
	"errors"
	"flag"
	"io"
	"log"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

var binaries proctest.Binaries

func TestMain(m *testing.M) {
	if etcdmember.IsMember(os.Args[1:]) {
		log.Fatal(etcdmember.Run(os.Args[1:]))
	}
	code := m.Run()
	_ = binaries.Remove()
	os.Exit(code)
}

func TestTrialThatCannotStartFailsRun(t *testing.T) {
	if _, err := new(Suite).report(nil, results{{err: io.EOF}}); !errors.Is(err, io.EOF) {
		t.Errorf("report() = %v, want the trial's error", err)
	}
}

// resultOf returns the result of running the named scenario on a system for one second. It has two samples. The first
// has 100 bytes of resident memory and no other usage, and the second is last.
func resultOf(name, system string, last sample) result {
	last.at = time.Second
	s := series{{memory: proc.Memory{Resident: 100}}, last}
	return result{scenario: scenario{name: name}, system: system, samples: s, window: s}
}

// usageSample returns a sample in which one node has used CPU, and another has written bytes.
func usageSample(cpu time.Duration, written int64) sample {
	return sample{nodes: [nodes]proc.Usage{{CPU: cpu}, {Written: written}}}
}

// The report has a table that compares the measurements with the benchmark's targets, such as a limit on
// memory. Each case makes up results, and expects a row of that table. A missed target must also fail the check.
// small, large and the like are the names of scenarios.
func TestTargets(t *testing.T) {
	const ttl = 10 * time.Second
	oneCore := resultOf(small, leasenode, usageSample(time.Second, 2e6))
	void := resultOf(overload, leasenode, sample{fences: 1})
	void.lag = lag{worst: time.Second}
	for name, c := range map[string]struct {
		results results
		want    string // part of a table row, which ends with "measured | target | result"
	}{
		"a ratio to etcd has no target": {
			results: results{oneCore, resultOf(small, etcdPerKey, usageSample(time.Second/2, 0)), resultOf(outage, leasenode, sample{})},
			want:    "per key | 2 |  |  |",
		},
		"no trial to compare with": {
			results: results{oneCore, resultOf(outage, leasenode, sample{})},
			want:    "per key |  |  |  |",
		},
		"3 MB written per second": {
			results: results{resultOf(large, leasenode, usageSample(0, 3e6))},
			want:    "3 | ≤ 0.5 | **missed",
		},
		"too much memory": {
			results: results{resultOf(large, leasenode, sample{memory: proc.Memory{Resident: 151 * mib}})},
			want:    "151 | ≤ 150 | **missed",
		},
		"a lease is fenced": {
			results: results{resultOf(overload, leasenode, sample{fences: 1})},
			want:    "1 | ≤ 0 | **missed",
		},
		"the load generator was short of CPU": {
			results: results{resultOf(outage, leasenode, sample{}), void},
			want:    "void: the load generator was short of CPU, with a lag of 1000 ms (limit: 0 ms) | ≤ 0 | not measured",
		},
		"no rejection under overload": {
			results: results{resultOf(overload, leasenode, sample{})},
			want:    "0 | ≥ 1 | **missed",
		},
		"memory grows from 100 to 120": {
			results: results{resultOf(overload, leasenode, sample{memory: proc.Memory{Resident: 120}})},
			want:    "1.200 | ≤ 1.1 | **missed",
		},
		"an error takes the place of the figure": {
			results: results{{scenario: scenario{name: overload}, system: leasenode, err: errCollapsed}},
			want:    "leases | ≤ 0 | **missed",
		},
	} {
		text, evaluated := targetTable(c.results, ttl)
		if !strings.Contains(text, c.want) {
			t.Errorf("%s: want %q in\n%s%s", name, c.want, text, measurements(c.results))
		}
		wantErr := strings.Contains(c.want, "missed")
		if err := evaluated.Check(); (err != nil) != wantErr {
			t.Errorf("%s: Check() = %v, want an error: %v", name, err, wantErr)
		}
	}
}

func TestLostLeaseFailsRun(t *testing.T) {
	for _, c := range []struct {
		scenario, system string
		wantErr          bool
	}{{small, leasenode, true}, {overload, leasenode, true}, {outage, leasenode, false}, {small, etcdPerKey, false}} {
		_, err := new(Suite).report(nil, results{resultOf(c.scenario, c.system, sample{fences: 1})})
		if (err != nil) != c.wantErr {
			t.Errorf("%s, %s: report() = %v, want an error: %v", c.scenario, c.system, err, c.wantErr)
		}
	}
}

// Simulated holders try to hold a million leases (the number "offered"). They gain 100 per second, until they reach the
// cluster's capacity of 3,000. exceedCapacity must notice that, and lower the offer to twice the capacity.
func TestCapacity(t *testing.T) {
	const capacity, initialOffer = 3000, 1_000_000
	for _, c := range []struct {
		rejections, fences int64 // per second
		wantOffered        int64
		wantErr            error
	}{
		{rejections: 1, wantOffered: 2 * capacity},
		// Without rejections, nothing shows that the cluster is the limit.
		{rejections: 0, wantOffered: initialOffer, wantErr: errNoCapacity},
		// More than a tenth of the leases are fenced.
		{rejections: 1, fences: 50, wantOffered: initialOffer, wantErr: errCollapsed},
	} {
		synctest.Test(t, func(t *testing.T) {
			quiet := suite.Options{Progress: io.Discard}
			tr := trial{Suite: &Suite{ttl: 10 * time.Second, fillTimeout: 2 * time.Minute, Options: quiet}}
			f := &tr.fleet
			f.offered.Store(initialOffer)
			go func() {
				for wakeup.Sleep(t.Context(), time.Second) {
					f.held.Store(min(f.held.Load()+100, capacity))
					f.rejections.Add(c.rejections)
					f.fences.Add(c.fences)
				}
			}()
			if err := tr.exceedCapacity(t.Context()); !errors.Is(err, c.wantErr) {
				t.Errorf("%+v: exceedCapacity() = %v", c, err)
			}
			if got := f.offered.Load(); got != c.wantOffered {
				t.Errorf("%+v: offered %d", c, got)
			}
		})
	}
}

// Scenarios run on real clusters with a thousandth of their leases, so "10k" holds 10. fences is a minimum: an
// outage must fence every lease.
func TestTrials(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	t.Parallel()
	for line, want := range map[string]struct {
		held, fences int64
	}{
		"--scenarios 10k --systems etcd-per-key":                {held: 10},
		"--scenarios outage --systems etcd-per-holder --ttl 5s": {held: 100, fences: 100},
		"--scenarios outage --systems leasenode --ttl 5s":       {held: 100, fences: 100},
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			c := &Suite{Dir: memdir.New(t), Leasenode: binaries.Leasenode(t), Progress: t.Output()}
			err := suite.Parse(c, &flag.FlagSet{}, strings.Fields(line+" --holders 3 --callers 8 --lease-scale 0.001 --time-scale 0.005"))
			if err != nil {
				t.Fatal(err)
			}
			r := measureAll(t.Context(), c)[0]
			if r.err != nil {
				t.Fatal(r.err)
			}
			if s := r.samples.summary(); s.held != want.held || s.fences < want.fences || s.memory.Anonymous == 0 {
				t.Errorf("got %+v, want %+v", s, want)
			}
		})
	}
}

// A failed trial shows its error in the notes. If it has started, its rows in the tables are marked too.
func TestFailedTrialsAreVisible(t *testing.T) {
	collapsed := resultOf(small, etcdPerKey, sample{})
	collapsed.err = errCollapsed
	text := measurements(results{collapsed, {scenario: scenario{name: large}, system: leasenode, err: io.EOF}})
	for _, want := range []string{"| etcd-per-key (**failed**) |", "**Failed: collapsed", "**Failed: EOF**"} {
		if !strings.Contains(text, want) {
			t.Errorf("want %q in\n%s", want, text)
		}
	}
}
