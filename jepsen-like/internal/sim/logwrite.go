package sim

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// logWrite is one append to a node's log. Its delay falls between the moment when the store accepts the entries and
// the moment when it writes them, so a leader's followers can store them before the leader does.
type logWrite struct {
	logs       *logs
	entries    []*raft.Log
	onAccepted func() // lets a leader send the entries
	byLeader   bool   // the node was the leader when the store accepted them
}

func (w *logWrite) run(diskDelay time.Duration) error {
	err := w.logs.LogStore.Append(w.entries, func() { w.beforeWrite(diskDelay) })
	w.logs.backend.endAppend()
	if w.byLeader { // it must not have applied the entries during the delay
		w.logs.proc.checkLeaderWrite(logPosition{w.entries[0].Index, w.entries[0].Term})
	}
	return err
}

// beforeWrite runs when the store has accepted the entries. Afterward, the store writes them through its backend.
func (w *logWrite) beforeWrite(diskDelay time.Duration) {
	proc := w.logs.proc
	w.byLeader = proc.isLeader()
	var fault leaderWriteFault
	if w.byLeader {
		fault = proc.drawLeaderWriteFault()
	}

	if fault.deposes {
		proc.deposal.arm()
	}
	w.onAccepted()
	time.Sleep(diskDelay + fault.delay)
	proc.deposal.disarm()

	w.logs.backend.beginAppend(logAppend{entries: w.entries, afterSend: fault.delay > 0})
}

// deposal is a request to replace a leader during its current write. [transport.maybeDepose] carries it out.
type deposal struct{ armed atomic.Bool }

func (d *deposal) arm()          { d.armed.Store(true) }
func (d *deposal) disarm()       { d.armed.Store(false) }
func (d *deposal) isArmed() bool { return d.armed.Load() }

// claim disarms d, and reports whether it was armed.
func (d *deposal) claim() bool { return d.armed.Swap(false) }
