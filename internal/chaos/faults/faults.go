// Package faults says what can be done to a cluster: the states of links, clocks and
// disks, and the [Target] that takes them. Who makes plans of faults (nemesis), who puts
// them into effect (proxy, chaosnode, cluster, sim), and who only passes them on meet here.
package faults

import (
	"context"
	"strings"
	"time"
)

// Target is a cluster that faults can be done to: real processes, or a simulation.
// Nodes and holders are numbered from 0. Its methods return when the fault is in
// effect, are called by one goroutine, and are idempotent: what is killed can be
// killed again. The zero state of everything is health.
type Target interface {
	// Nodes and Holders are how many there are; they do not change.
	Nodes() int
	Holders() int
	// Leader returns the node that leads, as far as it can be found out now.
	Leader(ctx context.Context) (node int, ok bool)

	// SetLink puts the directed link between two nodes into a state.
	SetLink(from, to int, state LinkState)
	// SetClientLink puts what flows between all clients and a node into a state.
	SetClientLink(node int, state LinkState)

	// Kill ends a node as kill -9 does. Start starts a node that does not run, and does
	// not wait until it serves. Terminate asks it to end, which hands leadership over.
	Kill(node int) error
	Start(node int) error
	Terminate(node int) error
	// Stop freezes a node as SIGSTOP does; Continue lets it go on.
	Stop(node int) error
	Continue(node int) error
	// StopHolder and ContinueHolder do that to a holder.
	StopHolder(holder int) error
	ContinueHolder(holder int) error

	// SetClock makes a node's clock run at a rate (1 is right) from now on, and jump
	// ahead by a length once.
	SetClock(node int, clock ClockState) error
	// SetDisk puts a node's disk into a state.
	SetDisk(node int, disk DiskState) error
	// SetMember has the part that a node has in the cluster changed, which may take a
	// while, or may not be possible now: it does not wait for that. A node whose disk is to
	// be lost does not run.
	SetMember(node int, member MemberState) error
}

// LinkState is what a directed link does to what is sent over it. The zero value is a
// healthy link.
type LinkState struct {
	// Cut lets nothing through: what is sent is held, as by a network that drops it, and
	// new connections get no answer.
	Cut bool `json:"cut,omitempty"`
	// Delay is added to everything, and up to Jitter more.
	Delay  time.Duration `json:"delay,omitempty"`
	Jitter time.Duration `json:"jitter,omitempty"`
	// BytesPerSecond bounds the bandwidth; 0 for no bound.
	BytesPerSecond int `json:"bytes_per_second,omitempty"`
	// ResetEvery resets all connections of the link again and again; 0 for never.
	ResetEvery time.Duration `json:"reset_every,omitempty"`
	// HalfOpen accepts new connections and says nothing on them; those that there are go silent.
	HalfOpen bool `json:"half_open,omitempty"`
}

// ClockState is what a node's clock does. The zero value is a right clock.
type ClockState struct {
	// Rate is how much faster than real time it runs, as a fraction: 0.05 gains 50 ms a
	// second, -0.05 loses them.
	Rate float64 `json:"rate,omitempty"`
	// Jump is added once: no more than the clock's own monotonic reading may be moved, so
	// it is never negative.
	Jump time.Duration `json:"jump,omitempty"`
}

// MemberState is the part that a node has in its cluster.
type MemberState string

// The states of a member.
const (
	MemberVotes   MemberState = ""        // as all have in a healthy cluster
	MemberLeads   MemberState = "leads"   // and is made the leader
	MemberDemoted MemberState = "demoted" // it has no vote
	MemberRemoved MemberState = "removed" // it is no member
	MemberLost    MemberState = "lost"    // its disk is empty; a node with a new one replaces it
)

// DiskState is what a node's disk does to writes of the log, the vote and snapshots.
type DiskState string

// The states of a disk.
const (
	DiskHealthy  DiskState = ""
	DiskFull     DiskState = "full"      // no space left
	DiskFailing  DiskState = "failing"   // the next write fails, as a failed fsync does
	DiskReadOnly DiskState = "read-only" // no write is let through
	DiskSlow     DiskState = "slow"      // each write takes a while longer
	DiskHanging  DiskState = "hanging"   // writes never return
	// DiskDeadly kills the node, as kill -9 does, in the middle of its next snapshot.
	DiskDeadly DiskState = "deadly"
)

const delayedPrefix = "delayed "

// DiskDelayed returns the state in which each write takes exactly delay longer.
func DiskDelayed(delay time.Duration) DiskState { return DiskState(delayedPrefix + delay.String()) }

// Delay returns the delay of a [DiskDelayed] state, and 0 for any other.
func (s DiskState) Delay() time.Duration {
	delay, _ := time.ParseDuration(strings.TrimPrefix(string(s), delayedPrefix))
	return delay
}
