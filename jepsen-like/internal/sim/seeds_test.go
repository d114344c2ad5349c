package sim_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
	"github.com/leasenode/leasenode/jepsen-like/internal/sim"
)

var (
	oneSeed    = flag.Uint64("seed", 0, "run this seed only, -repeat times")
	firstSeed  = flag.Uint64("first", 1, "the first seed")
	seeds      = flag.Uint64("seeds", 0, "how many seeds to run; 0 for the default")
	nodes      = flag.Int("nodes", 0, "how many nodes; 0 for 3, and 5 with every fourth seed")
	length     = flag.Duration("length", 20*time.Second, "how long each seed's schedule is, in simulated time")
	repeat     = flag.Int("repeat", 10, "how often to run the seed of -seed: the seed does not determine goroutine scheduling")
	out        = flag.String("out", "", "an existing directory for the history, schedule, logs and report of each seed that fails")
	shrinkTime = flag.Duration("shrink", 0, "look for a smaller schedule that still fails, for as long as this")
	hangTime   = flag.Duration("hang", 0, "real time without progress of simulated time after which a seed counts as hung; 0 for a minute, or half of -timeout under -short")
	schedule   = flag.String("schedule", "", "a file with a schedule to run, -repeat times, instead of a seed's")
)

// shortSeed runs under -short.
const shortSeed = 2

// TestSeeds simulates and checks one fault schedule per seed.
func TestSeeds(t *testing.T) {
	switch {
	case *schedule != "":
		text, err := os.ReadFile(*schedule)
		require.NoError(t, err)
		s, err := nemesis.Decode(text)
		require.NoError(t, err)
		runRepeatedly(t, s)
	case *oneSeed != 0:
		runRepeatedly(t, plan(*oneSeed))
	default:
		// A check has "evidence" in a seed if it examined anything there. One that has none in many seeds no
		// longer protects anything, which fails the test.
		var mu sync.Mutex
		runs := 0
		evidence := map[string]int{} // for each check, the number of seeds with evidence
		t.Cleanup(func() {
			t.Logf("seeds with evidence, of %d: %v", runs, evidence)
			for name, n := range evidence {
				if n == 0 && runs >= seedsForEvidence && name != "takeover" { // the simulation has no takeover faults
					t.Errorf("check %s had no evidence in %d seeds", name, runs)
				}
			}
		})
		eachSeed(t, shortSeed, defaultSeeds, func(t *testing.T, seed uint64) {
			v := runOnce(t, plan(seed), "")
			mu.Lock()
			defer mu.Unlock()
			runs++
			for _, c := range v.Checks {
				evidence[c.Name] += min(1, c.Examined)
			}
		})
	}
}

func TestScheduleOfEachSeedCanBeReplayed(t *testing.T) {
	for seed := range uint64(100) {
		text, err := plan(seed).Encode()
		require.NoError(t, err)
		decoded, err := nemesis.Decode(text)
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, plan(seed), decoded)
	}
}

// seedsForEvidence is how many seeds must, between them, have evidence for every check.
const seedsForEvidence = 20

// shortOperatorSeed rolls back a majority to copies of running nodes.
const shortOperatorSeed = 6

// TestOperatorFaults wipes, rolls back and initializes nodes again while holders run.
func TestOperatorFaults(t *testing.T) {
	eachSeed(t, shortOperatorSeed, defaultSeeds*2/5, sim.RunOperatorFault)
}

// eachSeed runs the seeds of -first and -seeds in parallel. Without -seeds, it runs defaultCount seeds or,
// under -short, only seedIfShort.
func eachSeed(t *testing.T, seedIfShort, defaultCount uint64, run func(*testing.T, uint64)) {
	first, n := *firstSeed, *seeds
	switch {
	case n == 0 && testing.Short():
		first, n = seedIfShort, 1
	case n == 0:
		n = defaultCount
	}
	for seed := first; seed < first+n; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			run(t, seed)
		})
	}
}

// plan returns the schedule of a seed.
func plan(seed uint64) nemesis.Schedule {
	n := *nodes
	if n == 0 {
		n = 3
		if seed%4 == 0 {
			n = 5
		}
	}
	return sim.Plan(seed, n, *length)
}

// runRepeatedly runs one schedule several times.
func runRepeatedly(t *testing.T, s nemesis.Schedule) {
	for i := range *repeat {
		t.Run(fmt.Sprintf("seed=%d/%d", s.Seed, i+1), func(t *testing.T) {
			t.Parallel()
			runOnce(t, s, fmt.Sprintf("-%d", i+1))
		})
	}
}

// runOnce simulates a schedule, and fails the test unless all checks pass. suffix keeps apart the -out
// directories of several runs of one seed.
func runOnce(t *testing.T, s nemesis.Schedule, suffix string) check.Verdict {
	dir := ""
	if *out != "" {
		dir = filepath.Join(*out, fmt.Sprintf("seed-%d%s", s.Seed, suffix))
	}
	v := simulate(t, s, dir)
	t.Logf("progress: %d windows, %s", v.Check("progress").Examined, strings.Join(v.Check("progress").Notes, ", "))
	t.Logf("leader writes that a follower finished first: %d synced, %d lost, %d across a step-down",
		v.Check("durable-apply").Examined, v.Check("lost-write").Examined, v.Check("step-down").Examined)
	if v.Status() == check.Pass {
		if dir != "" {
			_ = os.RemoveAll(dir)
		}
		return v
	}
	t.Errorf("caught by %s\n%s%s", strings.Join(failedChecks(v), ", "), v.Summary(), rerunCommand(s))
	if *shrinkTime > 0 {
		shrink(t, s, v)
	}
	return v
}

// rerunCommand returns the command that runs a seed again.
func rerunCommand(s nemesis.Schedule) string {
	return fmt.Sprintf("rerun: go test ./jepsen-like/internal/sim -run 'TestSeeds$' -seed %d -nodes %d -length %v",
		s.Seed, s.Nodes, s.Time)
}

// simulate runs and checks a schedule. If dir is set, it writes the artifacts there.
func simulate(t *testing.T, s nemesis.Schedule, dir string) check.Verdict {
	o := sim.Options{Schedule: s, Dir: memdir.New(t)}
	closeOut := func() error { return nil }
	if dir != "" {
		file, err := prepareRunDir(dir, s)
		require.NoError(t, err)
		var log bytes.Buffer
		log.WriteString(sim.Describe(s.Seed, s.Nodes))
		o.Out, o.Logger = file, hclog.New(&hclog.LoggerOptions{Output: &log, TimeFormat: "04:05.0000"})
		closeOut = func() error {
			return errors.Join(file.Close(), os.WriteFile(filepath.Join(dir, "nodes.log"), log.Bytes(), 0o644))
		}
	}
	var run history.Run
	var failure error
	inBubble(t, o, func() { run, failure = sim.Run(o) })
	if err := errors.Join(failure, closeOut()); err != nil {
		t.Errorf("seed %d: %v", s.Seed, err)
	}
	v := sim.Check(run, testsize.Pick(0, polltest.Limit()))
	if dir != "" && v.Status() != check.Pass {
		assert.NoError(t, report.Write(dir, run, v))
	}
	return v
}

// prepareRunDir creates a run's directory, saves its schedule, and returns its history file.
func prepareRunDir(dir string, s nemesis.Schedule) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	text, err := s.Encode()
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "schedule.json"), text, 0o644); err != nil {
		return nil, err
	}
	return os.Create(filepath.Join(dir, "history.jsonl"))
}

// failedChecks returns the names of the failed and inconclusive checks.
func failedChecks(v check.Verdict) []string {
	var names []string
	for _, c := range v.Checks {
		if c.Status == check.Fail || c.Status == check.Unknown {
			names = append(names, c.Name)
		}
	}
	return names
}

// shrinkAttempts is how many runs a smaller schedule must pass before it is discarded.
const shrinkAttempts = 5

// shrink looks for a smaller schedule that fails in the same way, and prints it.
func shrink(t *testing.T, s nemesis.Schedule, found check.Verdict) {
	ctx, cancel := context.WithTimeout(context.Background(), *shrinkTime)
	defer cancel()
	small := nemesis.Shrink(ctx, s, func(smaller nemesis.Schedule) bool {
		for range shrinkAttempts {
			if ctx.Err() != nil {
				return false
			}
			for _, c := range simulate(t, smaller, "").Checks {
				if c.Status == check.Fail && found.Check(c.Name).Status == check.Fail {
					return true
				}
			}
		}
		return false
	})
	text, err := small.Encode()
	require.NoError(t, err)
	t.Logf("the smallest schedule found that fails, for -schedule FILE:\n%s", text)
}
