package report

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// clockMap converts cluster time, in which leases expire, to harness time, in which the test records its operations.
// The cluster clock pauses while there is no leader, so no single offset fits. The map has a sample from each response,
// sorted by cluster time.
type clockMap []sample

// sample is the cluster time in a response, and the harness time at which the response arrived.
type sample struct {
	clusterTime lease.Instant
	harnessTime time.Duration
}

func newClockMap(ops []history.Op) clockMap {
	var c clockMap
	for _, op := range ops {
		if op.Outcome == history.OK && op.Kind != history.GetStale && op.Now != 0 {
			c = append(c, sample{op.Now, op.Return})
		}
	}
	slices.SortFunc(c, func(a, b sample) int {
		if a.clusterTime != b.clusterTime {
			return cmp.Compare(a.clusterTime, b.clusterTime)
		}
		return cmp.Compare(a.harnessTime, b.harnessTime)
	})
	return c
}

// toHarnessTime returns the harness time at which the cluster clock showed clusterTime.
//
// For example, if a response with the cluster time 50 s arrived at 2 s, then 50.3 s maps to 2.3 s. But if another
// response with 50.4 s had already arrived at 2.2 s, then 50.3 s maps to 2.2 s.
func (c clockMap) toHarnessTime(clusterTime lease.Instant) time.Duration {
	if len(c) == 0 {
		return 0
	}

	i, exact := slices.BinarySearchFunc(c, clusterTime, func(s sample, t lease.Instant) int {
		return cmp.Compare(s.clusterTime, t)
	})
	var harnessTime time.Duration
	switch {
	case exact: // of several samples with this time, c[i] arrived first
		harnessTime = c[i].harnessTime
	case i == 0: // before all samples
		harnessTime = c[0].extrapolate(clusterTime)
	case i == len(c): // after all samples
		harnessTime = c[i-1].extrapolate(clusterTime)
	default:
		// Between two samples, count on from the earlier one. But the cluster clock had certainly passed clusterTime
		// once both responses had arrived, so that is an upper limit. They can arrive in either order.
		before, after := c[i-1], c[i]
		bothArrived := max(before.harnessTime, after.harnessTime)
		harnessTime = min(before.extrapolate(clusterTime), bothArrived)
	}
	return max(0, harnessTime)
}

// extrapolate returns the harness time of clusterTime, if the cluster clock did not pause between it and s.
func (s sample) extrapolate(clusterTime lease.Instant) time.Duration {
	return s.harnessTime + clusterTime.Sub(s.clusterTime)
}
