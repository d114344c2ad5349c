package gray

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// target is what leasenode must achieve under a fault.
type target struct {
	text string
	// check also returns the deciding figure, unless it has a column. The reference is etcd's
	// summary, or nil.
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

// gapRatio compares median with median, and worst with worst.
func gapRatio(limit float64) target {
	return target{
		text: fmt.Sprintf("gap ≤ %v of etcd's", limit),
		check: func(s summary, reference *summary) (report.Verdict, string) {
			if reference == nil {
				return report.Unmeasured, ""
			}
			median := float64(s.medianGap) / float64(reference.medianGap)
			worst := float64(s.Gap) / float64(reference.Gap)
			return report.MetIf(max(median, worst) <= limit), fmt.Sprintf("%.3f (worst %.3f)", median, worst)
		},
	}
}

func latencyRecovers(limit time.Duration) target {
	return target{
		text: fmt.Sprintf("latency ≤ 2 × healthy within %v", limit),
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
		text: fmt.Sprintf("no node exits, owners back within %v", limit),
		check: func(s summary, _ *summary) (report.Verdict, string) {
			return report.MetIf(s.Exits == 0 && s.OwnersBack <= limit), format(s.OwnersBack)
		},
	}
}
