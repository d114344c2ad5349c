package faultydisk

import (
	"math/rand/v2"
	"os"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// crashPoint is a step of writing a snapshot at which the node may be killed.
type crashPoint int

const (
	halfWritten crashPoint = iota
	written                // still under its temporary name
	finished               // before raft compacts the log or restores it
	crashPoints            // the number of crash points
)

func (m crashPoint) String() string {
	return [crashPoints]string{"half written", "written but not finalized", "finalized but not yet used"}[m]
}

// snapshots is a node's snapshot store on a disk with faults.
type snapshots struct {
	raft.SnapshotStore
	logs   raft.LogStore
	faults *Disk
}

func (s snapshots) Create(
	version raft.SnapshotVersion,
	index, term uint64,
	configuration raft.Configuration,
	configurationIndex uint64,
	trans raft.Transport,
) (raft.SnapshotSink, error) {
	if state, _ := s.faults.current(); state == faults.DiskReadOnly {
		return nil, errReadOnly
	}
	inner, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	k := &sink{SnapshotSink: inner, faults: s.faults, what: faults.SnapshotReceived, fatal: rand.N(crashPoints)}
	if s.has(index, term) {
		k.what = faults.SnapshotTaken
	}
	return k, nil
}

// has reports whether the log contains a snapshot's last entry. That distinguishes a local snapshot
// from a received one.
func (s snapshots) has(index, term uint64) bool {
	var entry raft.Log
	return s.logs.GetLog(index, &entry) == nil && entry.Term == term
}

// sink is a snapshot that is being written. It is used by one goroutine.
type sink struct {
	raft.SnapshotSink
	faults *Disk
	what   string     // the event to report when the snapshot is complete
	fatal  crashPoint // where the node is killed, if the disk is deadly then
	closed bool
}

func (k *sink) Write(b []byte) (int, error) {
	if k.fatal != halfWritten || !k.faults.deadly() {
		return k.SnapshotSink.Write(b)
	}
	n, err := k.SnapshotSink.Write(b[:len(b)/2])
	k.die(halfWritten)
	if err != nil {
		return n, err
	}
	rest, err := k.SnapshotSink.Write(b[n:]) // the fault has just healed
	return n + rest, err
}

func (k *sink) Close() error {
	k.die(written)
	err := k.SnapshotSink.Close()
	if err != nil || k.closed {
		return err
	}
	k.closed = true
	k.faults.report(faults.Event{What: k.what})
	k.die(finished)
	return nil
}

// die kills the node if at is this snapshot's crash point and the disk is deadly.
func (k *sink) die(at crashPoint) {
	if k.fatal == at {
		k.faults.dieIfDeadly(faults.Event{What: faults.Killed, Detail: "at a " + k.what + ", " + at.String()})
	}
}

func (d *Disk) deadly() bool {
	state, _ := d.current()
	return state == faults.DiskDeadly
}

// dieIfDeadly reports last and kills the process if the disk is deadly. It holds the lock, so no
// kill follows a Set that healed the disk.
func (d *Disk) dieIfDeadly(last faults.Event) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state != faults.DiskDeadly {
		return
	}
	d.report(last)
	if d.Die != nil {
		d.Die()
		return
	}
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Kill()
	}
	if err == nil {
		select {} // wait for the signal
	}
	panic("cannot kill own process")
}

func (d *Disk) report(e faults.Event) {
	if d.OnEvent != nil {
		d.OnEvent(e)
	}
}
