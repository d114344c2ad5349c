package gray

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// The targets use two terms. An owner "stops" when it no longer holds its lease. The "gap" of a trial is its
// longest time without a successful write.

// target is what leasenode must achieve under a fault.
type target struct {
	text string
	// column is the heading of the figure that check returns, and legend explains it. Both are empty without one.
	column, legend string
	// check evaluates s, the combined trials of one system. reference is the same for etcd, or nil. The string is
	// the figure for column.
	check func(s summary, reference *summary) (report.Verdict, string)
}

func undisturbed(elections uint64) target {
	return target{
		text: fmt.Sprintf("no owner stops, no node exits, elections ≤ %d", elections),
		check: func(s summary, _ *summary) (report.Verdict, string) {
			stable := s.Stopped == 0 && s.Exits == 0 && s.Elections <= elections
			return report.MetIf(stable && s.Succeeded > 0), ""
		},
	}
}

// failsOver also shows the gap relative to etcd's, which does not affect the verdict.
func failsOver() target {
	return target{
		text:   "no owner stops when the leader is lost",
		column: "relative gap",
		legend: "The **relative gap** is leasenode's median gap divided by etcd's, so lower is better. The figure in\n" +
			"parentheses divides their worst gaps.",
		check: func(s summary, reference *summary) (report.Verdict, string) {
			verdict := report.MetIf(s.Stopped == 0)
			if reference == nil {
				return verdict, ""
			}
			median := float64(s.medianGap) / float64(reference.medianGap)
			worst := float64(s.Gap) / float64(reference.Gap)
			return verdict, fmt.Sprintf("%.3f (worst %.3f)", median, worst)
		},
	}
}

func latencyRecovers(limit time.Duration) target {
	return target{
		text:   fmt.Sprintf("latency ≤ 2 × healthy within %v", limit),
		column: "recovery time",
		legend: "The **recovery time** lasts from the start of the fault until the median latency is back within twice\n" +
			"its healthy value, which was measured before the fault. ∞ means that it did not recover during the trial.",
		check: func(s summary, _ *summary) (report.Verdict, string) {
			return report.MetIf(s.Recovered <= limit), fmt.Sprintf("%s (healthy: %s)",
				format(s.Recovered), format(s.Baseline))
		},
	}
}

func ownersSurvive(gap time.Duration) target {
	return target{
		text: fmt.Sprintf("no owner stops, gap < %v", gap),
		check: func(s summary, _ *summary) (report.Verdict, string) {
			return report.MetIf(s.Stopped == 0 && s.Gap < gap), ""
		},
	}
}

func ownersReturn(limit time.Duration) target {
	return target{
		text:   fmt.Sprintf("no node exits, owners back within %v", limit),
		column: "owners back",
		legend: "**Owners back** is the time from the end of the stall until all owners work again.",
		check: func(s summary, _ *summary) (report.Verdict, string) {
			return report.MetIf(s.Exits == 0 && s.OwnersBack <= limit), format(s.OwnersBack)
		},
	}
}
