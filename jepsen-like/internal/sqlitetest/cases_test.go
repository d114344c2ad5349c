package sqlitetest_test

import (
	"flag"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// Cases share the CPUs and one SeaweedFS, so one can starve another, which the harness then calls inconclusive. This
// file decides which cases get a second attempt.

// The exit codes of the harness.
const (
	exitPass      = 0
	exitViolation = 1
	exitError     = 3 // also after an inconclusive check
)

// verdict is the result of one attempt at a case.
type verdict string

const (
	passed       verdict = "passed"
	failed       verdict = "failed"
	inconclusive verdict = "inconclusive"
)

// verdict judges the trial of a correct proxy. An error of the harness is a failure, because a replica that has
// crashed can cause one. So is a tenant that cannot be read at the end, because its data may be lost.
func (o outcome) verdict() verdict {
	hasError := strings.Contains(o.output, "\nerror: ") || strings.Contains(o.output, "after all faults had ended: ")
	switch {
	case o.code == exitPass:
		return passed
	case o.code == exitError && !hasError && strings.Contains(o.output, "\nINCONCLUSIVE: "):
		return inconclusive
	default:
		return failed
	}
}

var lostWrites = regexp.MustCompile(`application lost \d+ of \d+ acknowledged writes`)

// controlVerdict judges the trial of a control, which must be caught losing data.
func (o outcome) controlVerdict() verdict {
	switch {
	case o.code == exitViolation && lostWrites.MatchString(o.output):
		return passed
	case o.verdict() == inconclusive:
		return inconclusive
	default:
		return failed
	}
}

// withoutEvidence returns the verdict on a trial that has not exercised its subject.
func (v verdict) withoutEvidence() verdict {
	if v == passed {
		return inconclusive
	}
	return v
}

// testCase is one trial, and its checks.
type testCase struct {
	name string
	run  func(*testing.T) verdict
}

// runCases runs each attempt as a subtest, and as many at once as -parallel allows.
func runCases(t *testing.T, cases []testCase) {
	parallel := flag.Lookup("test.parallel").Value.(flag.Getter).Get().(int)
	failures := schedule(cases, parallel, func(c testCase, isRepeat bool) verdict {
		name, v := c.name, passed // if -run excludes it
		if isRepeat {
			name, v = c.name+"-again", inconclusive
		}
		ok := t.Run(name, func(t *testing.T) {
			v = c.run(t)
			t.Logf("verdict: %s", v)
			if v == failed || (isRepeat && v != passed) {
				t.Fail()
			}
		})
		if !ok { // also if the case has found a violation that the harness cannot see
			return failed
		}
		return v
	})
	assert.Empty(t, failures, "cases that have not passed")
}

// schedule attempts the cases in order. When all have ended, it repeats the inconclusive ones, one at a time. It
// returns the names of those that have not passed.
func schedule(cases []testCase, parallel int, attempt func(c testCase, isRepeat bool) verdict) (failures []string) {
	verdicts := make([]verdict, len(cases))
	slots := make(chan struct{}, parallel)
	var running sync.WaitGroup
	for i, c := range cases {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			verdicts[i] = attempt(c, false)
		})
	}
	running.Wait()

	for i, c := range cases {
		if verdicts[i] == inconclusive {
			verdicts[i] = attempt(c, true)
		}
		if verdicts[i] != passed {
			failures = append(failures, c.name)
		}
	}
	return failures
}

func TestScheduleRepeatsInconclusiveCasesOnceAndAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Each case would pass in the end, if it were repeated often enough.
		scripts := map[string][]verdict{
			"starved":        {inconclusive, passed},
			"violation":      {failed, passed},
			"always starved": {inconclusive, inconclusive, passed},
			"late violation": {inconclusive, failed, passed},
			"good":           {passed},
		}
		cases := []testCase{{name: "starved"}, {name: "violation"}, {name: "always starved"}, {name: "late violation"}, {name: "good"}}
		var mu sync.Mutex
		starts := map[string][]int{} // in minutes
		began := time.Now()
		failures := schedule(cases, 2, func(c testCase, isRepeat bool) verdict {
			defer time.Sleep(time.Minute)
			mu.Lock()
			defer mu.Unlock()
			earlier := len(starts[c.name])
			assert.Equal(t, earlier > 0, isRepeat, c.name)
			starts[c.name] = append(starts[c.name], int(time.Since(began).Minutes()))
			return scripts[c.name][earlier]
		})
		assert.Equal(t, []string{"violation", "always starved", "late violation"}, failures)
		assert.Equal(t, map[string][]int{
			"starved": {0, 3}, "violation": {0}, "always starved": {1, 4}, "late violation": {1, 5}, "good": {2},
		}, starts)
	})
}

func TestVerdictsOnOutcomes(t *testing.T) {
	const undecided = "\nINCONCLUSIVE: the application retained all 9 acknowledged writes\n"
	for _, c := range []struct {
		code                              int
		output                            string
		correct, withoutEvidence, control verdict
	}{
		{exitPass, "\nPASS: the application retained all 9 acknowledged writes\n", passed, inconclusive, failed},
		{exitViolation, "\nFAIL: the application lost 4 of 9 acknowledged writes\n", failed, failed, passed},
		{exitViolation, "\nFAIL: the application failed its lease checks (containment)\n", failed, failed, failed},
		{exitError, undecided, inconclusive, inconclusive, inconclusive},
		{exitError, "\nerror: h1 has exited" + undecided, failed, failed, failed},
		{exitError, "leasenode-chaos: n1 was not ready within 1m0s of starting\n", failed, failed, failed},
		{exitError, "after all faults had ended: the service did not serve a key in time" + undecided, failed, failed, failed},
		{-1, "", failed, failed, failed}, // killed
	} {
		o := outcome{code: c.code, output: c.output}
		assert.Equal(t, c.correct, o.verdict(), c.output)
		assert.Equal(t, c.withoutEvidence, o.verdict().withoutEvidence(), c.output)
		assert.Equal(t, c.control, o.controlVerdict(), c.output)
	}
}
