package fleet

import (
	"errors"
	"flag"
	"io"
	"log"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/test/bubble"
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
	if _, err := new(Suite).report(results{{err: io.EOF}}); !errors.Is(err, io.EOF) {
		t.Errorf("report() = %v, want the trial's error", err)
	}
}

func TestTargets(t *testing.T) {
	of := func(name, system string, last sample) result {
		last.at = time.Second
		s := series{{memory: proc.Memory{Resident: 100}}, last}
		return result{scenario: scenario{name: name}, system: system, samples: s, window: s}
	}
	using := func(cpu time.Duration, written int64) sample {
		return sample{nodes: [nodes]proc.Usage{{CPU: cpu}, {Written: written}}}
	}
	base := of(small, leasenode, using(time.Second, 2e6))
	for want, all := range map[string]results{
		"0.500 | ≤ 0.5 | met":      {base, of(small, etcdPerKey, using(2*time.Second, 0))},
		"≤ 0.5 | not measured":     {base, of(manyHolders, leasenode, sample{})},
		"2 | ≤ 1.3 | **missed":     {base, of(padded, leasenode, using(2*time.Second, 0))},
		"3 | ≤ 0.5 | **missed":     {of(large, leasenode, using(0, 3e6))},
		"151 | ≤ 150 | **missed":   {of(large, leasenode, sample{memory: proc.Memory{Peak: 151 * mib}})},
		"1 | ≤ 0 | **missed":       {of(million, leasenode, sample{fences: 1})},
		"0 | ≥ 1 | **missed":       {of(overload, leasenode, sample{})},
		"1.200 | ≤ 1.1 | **missed": {of(overload, leasenode, sample{memory: proc.Memory{Resident: 120}})},
		"leases | ≤ 0 | **missed":  {{scenario: scenario{name: million}, system: leasenode, err: errCollapsed}},
	} {
		text, evaluated := targetTable(all, 10*time.Second)
		if err := evaluated.Check(); !strings.Contains(text, want) || (err != nil) != strings.Contains(want, "missed") {
			t.Errorf("want %q, got %v and\n%s%s", want, err, text, measurements(all))
		}
	}
}

func TestCapacity(t *testing.T) {
	for _, c := range []struct {
		rejections, fences, offered int64
		err                         error
	}{{1, 0, 6000, nil}, {0, 0, 1e6, errNoCapacity}, {1, 50, 1e6, errCollapsed}} {
		bubble.Test(t, func(t *testing.T) {
			tr := trial{Suite: &Suite{ttl: 10 * time.Second, fillTimeout: 2 * time.Minute, Options: suite.Options{Progress: io.Discard}}}
			f := &tr.fleet
			f.offered.Store(1e6)
			go func() {
				for sut.Sleep(t.Context(), time.Second) {
					f.held.Store(min(f.held.Load()+100, 3000))
					f.rejections.Add(c.rejections)
					f.fences.Add(c.fences)
				}
			}()
			if err := tr.exceedCapacity(t.Context()); !errors.Is(err, c.err) || f.offered.Load() != c.offered {
				t.Errorf("%+v: offered %d, %v", c, f.offered.Load(), err)
			}
		})
	}
}

func TestTrials(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	for line, want := range map[string]struct {
		held, fences int64
	}{
		"--scenarios 10k --systems etcd-per-key":                {held: 10},
		"--scenarios outage --systems etcd-per-holder --ttl 5s": {held: 100, fences: 100},
		"--scenarios outage --systems leasenode --ttl 5s":       {held: 100, fences: 100},
		"--scenarios 1m":          {held: 1000},
		"--scenarios dead-holder": {held: 100},
		"--scenarios 5k-holders":  {held: 5},
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			c := &Suite{Options: suite.Options{Dir: memdir.New(t), Leasenode: binaries.Leasenode(t), Progress: t.Output()}}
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
