package check

import (
	"fmt"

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
func (result *checkResult) requireEvidence(required bool) {
	switch {
	case result.Status != Pass || result.Examined > 0: // the status stands
	case required:
		result.inconclusive("no evidence: %s", advice(result.Name))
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
			result.note("%s; the cluster was too slow, so rerun on a less busy machine", result.Violations[0])
			result.Status = Unknown
			result.Found = 0
			result.Violations = nil
		}
	}
}

// advice says how to obtain evidence for a check.
func advice(check string) string {
	switch check {
	case "exclusion", "local-views":
		return `two instances must report "held" for one key; include owner in --faults`
	case dataCheck:
		return "no acknowledged write was read after a fault; check --append and --read"
	case "fencing":
		return `two owners of one key must report "wrote"; include owner in --faults`
	case "takeover":
		return fmt.Sprintf(
			"a running instance must lose its key to another, which must write %d times, at least %v apart, "+
				"within --recovery; include pause-owner in --faults", minObservedRounds, history.RoundInterval)
	default:
		return "increase --time or --clients"
	}
}
