package main

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
)

// countingRecorder is a recorder that also maintains the counters of the progress line.
type countingRecorder struct {
	*history.Recorder

	mu     sync.Mutex
	counts opCounts
	active []history.Fault
}

type opCounts struct {
	ops    int // finished
	done   int // with a definite result, including rejections
	grants int // new grants to clients
}

func newCountingRecorder(r *history.Recorder) *countingRecorder {
	return &countingRecorder{Recorder: r}
}

// AddOp records and counts op.
func (r *countingRecorder) AddOp(op history.Op) {
	r.Recorder.AddOp(op)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.add(op)
}

func (c *opCounts) add(op history.Op) {
	if !report.Counts(op) {
		return
	}
	c.ops++
	if report.Completed(op.Outcome) {
		c.done++
	}
	if op.Kind == history.Acquire && op.Outcome == history.OK && op.Changed {
		c.grants++
	}
}

func (r *countingRecorder) setActive(active []history.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active = active
}

// now returns the counters and the active faults.
func (r *countingRecorder) now() (opCounts, []history.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts, r.active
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
	var taken, received, killed int
	for _, e := range events {
		switch {
		case e.What == faults.SnapshotTaken:
			taken++
		case e.What == faults.SnapshotReceived:
			received++
		case e.What == faults.Killed && e.Detail != "":
			killed++
		}
	}
	return fmt.Sprintf("%d taken, %d received, %d interrupted by a kill", taken, received, killed)
}

// slowest returns the longest recovery time and the number of recoveries that timed out.
func slowest(recoveries []history.Recovery) (longest time.Duration, failed int) {
	for _, r := range recoveries {
		if r.Served < 0 {
			failed++
		}
		longest = max(longest, r.Served-r.Healed)
	}
	return longest, failed
}
