package main

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
)

// opCounts counts the client operations of a run, for its summary.
type opCounts struct {
	ops  int // finished
	done int // with a definite result, including rejections
}

func (c *opCounts) add(op history.Op) {
	if !report.Counts(op) { // it is a probe that measures recovery
		return
	}
	c.ops++
	if report.Completed(op.Outcome) {
		c.done++
	}
}

// share formats the percentage of completed operations.
func (c opCounts) share() string {
	if c.ops == 0 {
		return "none"
	}
	return report.Percent(c.done, c.ops)
}

func countOps(ops []history.Op) opCounts {
	var c opCounts
	for _, op := range ops {
		c.add(op)
	}
	return c
}

// countSnapshots summarizes the completed and interrupted snapshots.
func countSnapshots(events []history.NodeEvent) string {
	var taken, installed, killed int
	for _, e := range events {
		switch {
		case e.What == history.SnapshotTaken:
			taken++
		case e.What == history.SnapshotInstalled:
			installed++
		case e.What == faults.Killed && e.Detail != "": // Detail names the step of the snapshot
			killed++
		}
	}
	text := fmt.Sprintf("%d taken, %d installed", taken, installed)
	if killed > 0 {
		text += fmt.Sprintf(", %d interrupted by a kill", killed)
	}
	return text
}

// slowest returns the longest recovery time and the number of recoveries that timed out.
func slowest(recoveries []history.Recovery) (longest time.Duration, timedOut int) {
	for _, r := range recoveries {
		if r.Served < 0 {
			timedOut++
		}
		longest = max(longest, r.Served-r.Healed)
	}
	return longest, timedOut
}
