package main

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/control"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
)

// countingRecorder is the recorder of a run that also counts, for the progress line.
type countingRecorder struct {
	*history.Recorder

	mu     sync.Mutex
	counts opCounts
	active []history.Fault
}

// opCounts are what has happened so far.
type opCounts struct {
	ops    int // that have ended
	done   int // with an answer of the store, rejections included
	grants int // new ones, of clients
}

func newCountingRecorder(r *history.Recorder) *countingRecorder {
	return &countingRecorder{Recorder: r}
}

// AddOp takes the place of the recorder's.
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
	if report.Answered(op.Outcome) {
		c.done++
	}
	if op.Kind == history.Acquire && op.Outcome == history.OK && op.Changed {
		c.grants++
	}
}

// setActive notes the faults there are now.
func (r *countingRecorder) setActive(active []history.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active = active
}

// now returns the counts and the faults there are.
func (r *countingRecorder) now() (opCounts, []history.Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts, r.active
}

// share says how many of the operations were answered.
func (c opCounts) share() string {
	if c.ops == 0 {
		return "none"
	}
	return report.Percent(c.done, c.ops)
}

// countOps counts the operations of a run that has ended.
func countOps(ops []history.Op) opCounts {
	var c opCounts
	for _, op := range ops {
		c.add(op)
	}
	return c
}

// countSnapshots says how many snapshots nodes finished, and how many of them died in the
// middle of one.
func countSnapshots(events []history.NodeEvent) string {
	var taken, received, killed int
	for _, e := range events {
		switch {
		case e.What == control.SnapshotTaken:
			taken++
		case e.What == control.SnapshotReceived:
			received++
		case e.What == control.Killed && e.Detail != "":
			killed++
		}
	}
	return fmt.Sprintf("%d taken, %d received; a node was killed in the middle of one %d times", taken, received, killed)
}

// slowest returns the longest recovery of a run, how many there were and how many were
// not within the bound.
func slowest(recoveries []history.Recovery) (longest time.Duration, failed int) {
	for _, r := range recoveries {
		if r.Served < 0 {
			failed++
		}
		longest = max(longest, r.Served-r.Healed)
	}
	return longest, failed
}
