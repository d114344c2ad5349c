// Package faults defines the fault states of links, clocks, disks and members, and the [Target]
// that applies them. The chaos tests, which run real processes, and the simulation share these types.
package faults

import (
	"context"
	"strings"
	"time"
)

// Target is a real or simulated cluster that supports fault injection. Nodes and holders are
// numbered from 0. Methods are idempotent, are called from one goroutine, and return once the fault
// is in effect. Zero states are healthy.
type Target interface {
	// Nodes and Holders return constant counts.
	Nodes() int
	Holders() int
	// Leader returns the current leader, on a best-effort basis.
	Leader(ctx context.Context) (node int, ok bool)

	// SetLink sets the state of the directed link between two nodes.
	SetLink(from, to int, state LinkState)
	// SetClientLink sets the state of the links between all clients and a node.
	SetClientLink(node int, state LinkState)

	// Kill acts like SIGKILL. Start starts an exited node without waiting for readiness. Terminate
	// requests a graceful shutdown, which transfers leadership.
	Kill(node int) error
	Start(node int) error
	Terminate(node int) error
	// Stop pauses a node, like SIGSTOP. Continue resumes it.
	Stop(node int) error
	Continue(node int) error
	// StopHolder and ContinueHolder pause and resume a holder.
	StopHolder(holder int) error
	ContinueHolder(holder int) error

	// SetClock sets a node's clock drift, and applies the jump once.
	SetClock(node int, clock ClockState) error
	// SetDisk sets the state of a node's disk.
	SetDisk(node int, disk DiskState) error
	// SetMember requests a membership change without waiting for it. The change may be skipped if
	// it is not possible now. For MemberLost, the node must not be running.
	SetMember(node int, member MemberState) error
}

// PowerSwitch is a [Target] that supports power failures.
type PowerSwitch interface {
	// CutPower kills the nodes at the same time, and discards what they have not synced.
	CutPower(nodes []int) error
}

// LinkState holds the faults of a directed link. The zero value is healthy.
type LinkState struct {
	// Cut partitions the link. Data is held until it heals, and new connections get no response.
	Cut bool
	// All data is delayed by Delay, plus a random time up to Jitter.
	Delay  time.Duration
	Jitter time.Duration
	// BytesPerSecond limits the bandwidth; 0 means unlimited.
	BytesPerSecond int
	// ResetEvery, if positive, resets all connections at this interval.
	ResetEvery time.Duration
	// HalfOpen accepts connections, but drops all data on new and existing ones.
	HalfOpen bool
	// MTU, if positive, is the size in bytes of the largest message that arrives. As with TCP, a larger
	// one blocks its connection until the link heals.
	MTU int
}

// Slow reports whether the link has a delay or a limited bandwidth.
func (s LinkState) Slow() bool { return s.Delay > 0 || s.Jitter > 0 || s.BytesPerSecond > 0 }

// Blocks reports whether the link holds back a message of that size.
func (s LinkState) Blocks(bytes int) bool { return s.Cut || (s.MTU > 0 && bytes > s.MTU) }

// ClockState holds the faults of a node's clock. The zero value is accurate.
type ClockState struct {
	// Rate is the drift: 0.05 gains 50 ms per second, and -0.05 loses as much.
	Rate float64 `json:"rate,omitempty"`
	// Jump is added once. It must not be negative, because the clock is monotonic.
	Jump time.Duration `json:"jump,omitempty"`
}

// MemberState is a node's desired role in the cluster.
type MemberState string

// The states of a member.
const (
	MemberVotes   MemberState = ""        // a voter
	MemberLeads   MemberState = "leads"   // receives leadership
	MemberDemoted MemberState = "demoted" // a learner, which replicates but does not vote
	MemberRemoved MemberState = "removed" // not a member
	MemberLost    MemberState = "lost"    // wiped, and replaced by a new member
)

// DiskState is a fault that affects writes of the log, the vote and snapshots.
type DiskState string

// The states of a disk.
const (
	DiskHealthy  DiskState = ""
	DiskFull     DiskState = "full"      // no space left
	DiskFailing  DiskState = "failing"   // the next write fails, as a failed fsync does
	DiskReadOnly DiskState = "read-only" // all writes fail
	DiskSlow     DiskState = "slow"      // writes are delayed
	DiskHanging  DiskState = "hanging"   // writes block
	// DiskDeadly kills the node, as kill -9 does, in the middle of its next snapshot.
	DiskDeadly DiskState = "deadly"
)

const delayedPrefix = "delayed "

// DiskDelayed returns the state in which each write takes exactly delay longer, such as "delayed 20ms".
func DiskDelayed(delay time.Duration) DiskState { return DiskState(delayedPrefix + delay.String()) }

// Delay returns the delay of a [DiskDelayed] state, and 0 for any other.
func (s DiskState) Delay() time.Duration {
	delay, _ := time.ParseDuration(strings.TrimPrefix(string(s), delayedPrefix))
	return delay
}

// Event is reported by a node's faulty disk.
type Event struct {
	What   string `json:"what"`
	Detail string `json:"detail,omitempty"`
}

// Killed is the [Event.What] that a node reports just before it kills itself.
const Killed = "killed"

// The Detail of such an event has one of these.
const (
	SnapshotTaken    = "snapshot taken"
	SnapshotReceived = "snapshot received" // from the leader
)
