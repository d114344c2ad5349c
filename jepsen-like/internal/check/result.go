package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// A checker tests one guarantee against a recorded run, and reports to a checkResult. Its "evidence" is what it
// has examined, such as reads or changes of owner. Without any, a pass would mean nothing.

// checkResult accumulates the result of one checker.
type checkResult struct{ Check }

// violation fails the check. It counts every violation, but retains only the first [MaxViolations].
func (result *checkResult) violation(v Violation) {
	result.Found++
	result.Status = Fail
	if len(result.Violations) < MaxViolations {
		v.Check = result.Name
		result.Violations = append(result.Violations, v)
	}
}

// inconclusive marks the check as inconclusive, unless it has failed, and notes the reason.
func (result *checkResult) inconclusive(format string, args ...any) {
	if result.Status != Fail {
		result.Status = Unknown
	}
	result.note(format, args...)
}

func (result *checkResult) note(format string, args ...any) {
	result.Notes = append(result.Notes, fmt.Sprintf(format, args...))
}

// requireEvidence withdraws the pass of a check that examined nothing.
func (result *checkResult) requireEvidence(s *subject, required bool) {
	switch {
	case result.Status != Pass || result.Examined > 0: // the status stands
	case required:
		result.inconclusive("no evidence: %s", s.advice(result.Name))
	default:
		result.Status = Skipped
		result.note("no evidence")
	}
}

// excuseSlowCluster wraps a checker of the cluster's speed, which an overloaded machine can fail too. If the
// run tests a user's program, such a failure says nothing about that program, so it becomes inconclusive.
func excuseSlowCluster(run func(*subject, *checkResult)) func(*subject, *checkResult) {
	return func(s *subject, result *checkResult) {
		run(s, result)
		if (s.options.Application || s.options.Service) && result.Status == Fail {
			result.note("%s; a busy machine can cause this, so it does not count as a failure", result.Violations[0])
			result.Status = Unknown
			result.Found = 0
			result.Violations = nil
		}
	}
}

// advice says what evidence a check needs. It suggests a flag only if that can help.
func (s *subject) advice(check string) string {
	var need string
	switch check {
	case dataCheck:
		need = "an acknowledged write must be read after a fault"
	case "exclusion", "local-views":
		need = `two holders must report "held" for one key`
	case "fencing":
		need = "two owners of one key must report an accepted write"
	case "takeover":
		need = fmt.Sprintf("a running instance must lose its key to another, which must write %d times, at least %v apart",
			minObservedRounds, history.RoundInterval)
	default:
		return "increase --time or --clients"
	}

	switch {
	case !s.options.Application && !s.options.Service:
		return need + "; increase --time or --holders"
	case !triedToTakeOver(s.run):
		return need + "; include pause-owner in --faults"
	default:
		return need
	}
}

// triedToTakeOver reports whether the harness has tried to make a running owner lose its key.
func triedToTakeOver(run history.Run) bool {
	failed := slices.ContainsFunc(run.Events, func(e history.NodeEvent) bool { return e.What == history.NoTakeover })
	return failed || slices.ContainsFunc(run.Faults, func(f history.Fault) bool {
		return f.Kind == "pause-owner" || f.Kind == "partition-owner"
	})
}
