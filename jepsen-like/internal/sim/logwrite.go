package sim

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// logWrite is one append to a node's log, with a simulated disk delay. A real leader sends entries to its followers
// while it is still writing them. The delay is placed so that the followers can win that race:
//
//  1. The store accepts the entries, and calls beforeWrite.
//  2. beforeWrite lets the leader send the entries, and sleeps. A fault may depose the leader meanwhile.
//  3. The store writes the entries.
type logWrite struct {
	logs       *logs // the node's log store
	entries    []*raft.Log
	onAccepted func() // lets a leader send the entries
	byLeader   bool   // the node was the leader when the store accepted them
}

// run appends the entries, and returns when the write has succeeded or failed.
func (w *logWrite) run(diskDelay time.Duration) error {
	err := w.logs.LogStore.Append(w.entries, func() { w.beforeWrite(diskDelay) })
	w.logs.backend.endAppend()
	if w.byLeader {
		// Check that the leader has not applied the entries before they were on its own disk.
		w.logs.proc.checkLeaderWrite(logPosition{w.entries[0].Index, w.entries[0].Term})
	}
	return err
}

// beforeWrite runs when the store has accepted the entries. Afterward, the store writes them through its backend.
func (w *logWrite) beforeWrite(diskDelay time.Duration) {
	proc := w.logs.proc
	w.byLeader = proc.isLeader()
	var fault leaderWriteFault // usually none; it lengthens the delay, and may depose the leader
	if w.byLeader {
		fault = proc.drawLeaderWriteFault()
	}

	if fault.deposes {
		proc.deposal.arm()
	}
	w.onAccepted()
	time.Sleep(diskDelay + fault.delay)
	proc.deposal.disarm()

	// Tell the simulated disk what the coming write contains, so that it can choose the faults for it.
	w.logs.backend.beginAppend(logAppend{entries: w.entries, afterSend: fault.delay > 0})
}

// deposal is a request to replace a leader during its current write. While it is armed, [transport.maybeDepose] tells
// the first follower that gets ahead of the leader's disk to start an election.
type deposal struct{ armed atomic.Bool }

func (d *deposal) arm()          { d.armed.Store(true) }
func (d *deposal) disarm()       { d.armed.Store(false) }
func (d *deposal) isArmed() bool { return d.armed.Load() }

// claim disarms d, and reports whether it was armed.
func (d *deposal) claim() bool { return d.armed.Swap(false) }
