package faultydisk

import (
	"math/rand/v2"
	"os"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file injects faults into snapshots. A "deadly" disk ([faults.DiskDeadly]) kills its node while it
// writes one. Each snapshot draws one of three crash points when it is created, and the node dies there if
// the disk is deadly at that moment.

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
	logs raft.LogStore
	disk *Disk
}

func (s snapshots) Create(
	version raft.SnapshotVersion,
	index, term uint64,
	configuration raft.Configuration,
	configurationIndex uint64,
	trans raft.Transport,
) (raft.SnapshotSink, error) {
	if state, _ := s.disk.current(); state == faults.DiskReadOnly {
		return nil, errReadOnly
	}
	inner, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	wrapped := &sink{SnapshotSink: inner, disk: s.disk, what: faults.SnapshotReceived, crashAt: rand.N(crashPoints)}
	if s.logHas(index, term) {
		wrapped.what = faults.SnapshotTaken
	}
	return wrapped, nil
}

// logHas reports whether the log contains the entry at which a snapshot ends. If so, the node is taking the
// snapshot itself. If not, it is receiving the snapshot from the leader.
func (s snapshots) logHas(index, term uint64) bool {
	var entry raft.Log
	return s.logs.GetLog(index, &entry) == nil && entry.Term == term
}

// sink is a snapshot that is being written. It is used by one goroutine.
type sink struct {
	raft.SnapshotSink
	disk    *Disk
	what    string     // whether the snapshot is taken or received
	crashAt crashPoint // where the node is killed, if the disk is deadly then
	closed  bool
}

// Write passes b on. If the node is to die here, it first writes only half of b.
func (s *sink) Write(b []byte) (int, error) {
	if s.crashAt != halfWritten || !s.disk.deadly() {
		return s.SnapshotSink.Write(b)
	}
	n, err := s.SnapshotSink.Write(b[:len(b)/2])
	s.maybeDie(halfWritten)
	if err != nil {
		return n, err
	}

	// The node is still alive, because the disk has healed since the check above. Complete the write.
	rest, err := s.SnapshotSink.Write(b[n:])
	return n + rest, err
}

// Close finalizes the snapshot.
func (s *sink) Close() error {
	s.maybeDie(written)
	err := s.SnapshotSink.Close()
	if err != nil {
		return err
	}
	if s.closed { // an earlier call has passed the crash point
		return nil
	}
	s.closed = true
	s.maybeDie(finished)
	return nil
}

// maybeDie kills the node if at is this snapshot's crash point and the disk is deadly.
func (s *sink) maybeDie(at crashPoint) {
	if s.crashAt == at {
		s.disk.dieIfDeadly(faults.Event{What: faults.Killed, Detail: "at a " + s.what + ", " + at.String()})
	}
}

func (d *Disk) deadly() bool {
	state, _ := d.current()
	return state == faults.DiskDeadly
}

// dieIfDeadly reports the event and kills the process if the disk is deadly. It holds the lock throughout, so
// once a Set that heals the disk has returned, the node is safe.
func (d *Disk) dieIfDeadly(event faults.Event) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.state != faults.DiskDeadly {
		return
	}
	if d.OnEvent != nil {
		d.OnEvent(event)
	}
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
