package sim

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// failpoint is a fault that hits a single operation. A fault that is scheduled by time would almost always miss: a
// truncation or a snapshot transfer takes a millisecond, once or twice in a run.
//
// The wrappers of a node's disk and transport call a method such as [process.maybeCrash] at each such operation. If
// the seed has enabled that failpoint, it then "fires" with some probability.
type failpoint string

const (
	// The disk fills up just before the operation or, for fullInSnapshot, in the middle of it.
	fullAtAppend        failpoint = "full-at-append"
	fullAtConfiguration failpoint = "full-at-configuration"
	fullAtTruncation    failpoint = "full-at-truncation"
	fullAtLogCompaction failpoint = "full-at-log-compaction"
	fullAtVote          failpoint = "full-at-vote"
	fullAtSnapshot      failpoint = "full-at-snapshot"
	fullInSnapshot      failpoint = "full-in-snapshot"
	// A write that passed the check for free space fails with ENOSPC.
	writeENOSPC  failpoint = "write-enospc"
	deleteENOSPC failpoint = "delete-enospc"
	// A peer handles a request, and its response is lost.
	loseAppendResponse        failpoint = "lose-append-response"
	loseSnapshotResponse      failpoint = "lose-snapshot-response"
	loseResponseAfterSnapshot failpoint = "lose-response-after-snapshot"
	loseVoteResponse          failpoint = "lose-vote-response"
	// The target of a leadership transfer acknowledges the request, but does not campaign.
	ignoreTimeoutNow failpoint = "ignore-timeout-now"
	// A snapshot transfer stops halfway: for a while, or forever with the connection left open.
	pauseTransfer failpoint = "pause-transfer"
	stallTransfer failpoint = "stall-transfer"
	// A snapshot pauses between two steps.
	pauseSnapshot failpoint = "pause-snapshot"
	// The node crashes between two writes that belong together, and restarts immediately.
	crashAfterSnapshot   failpoint = "crash-after-snapshot"
	crashAfterTruncation failpoint = "crash-after-truncation"
	crashAfterVote       failpoint = "crash-after-vote"
	// Just before a write is synced, the node and a random subset of the others crash and restart.
	powerLossInWrite failpoint = "power-loss-in-write"
	// A leader sends entries to its followers while it is still writing them to its own disk. This failpoint delays
	// that write, so that the followers finish first.
	delayLeaderWrite failpoint = "delay-leader-write"
	// During that delayed write, a follower that has stored the entries starts an election.
	deposeAfterSend failpoint = "depose-after-send"
	// The delayed write ends in a power loss, or fails.
	powerLossAfterSend failpoint = "power-loss-after-send"
	failAfterSend      failpoint = "fail-after-send"
)

// drawFailpoints returns a random subset of the failpoints, each with the probability that it hits
// an operation. The rarer an operation, the more likely it fails.
func drawFailpoints(random *rand.Rand) map[failpoint]float64 {
	enabled := map[failpoint]float64{
		fullAtAppend:              0.001,
		fullAtConfiguration:       0.2,
		fullAtTruncation:          0.7,
		fullAtLogCompaction:       0.05,
		fullAtVote:                0.05,
		fullAtSnapshot:            0.05,
		fullInSnapshot:            0.05,
		writeENOSPC:               0.0005,
		deleteENOSPC:              0.03,
		loseAppendResponse:        0.02,
		loseSnapshotResponse:      0.3,
		loseResponseAfterSnapshot: 0.7,
		loseVoteResponse:          0.2,
		pauseTransfer:             0.3,
		stallTransfer:             0.4,
		pauseSnapshot:             0.2,
	}

	// Disable each with a probability of 60%. The keys are sorted, so that the result depends only on the
	// seed.
	for _, disabled := range subset(random, 0.6, slices.Sorted(maps.Keys(enabled))...) {
		delete(enabled, disabled)
	}

	// Pick one kind of crash, and one of four probabilities for it. For half of the seeds, that is 0.
	crash := oneOf(random, crashAfterSnapshot, crashAfterTruncation, crashAfterVote)
	enabled[crash] = oneOf(random, 0, 0, 0.1, 0.4)
	enabled[ignoreTimeoutNow] = 0.3
	return enabled
}

// drawSyncFailpoints returns the failpoints that aim at unsynced writes, or nil for half of the seeds. These
// failpoints cause frequent elections, which would hide the bugs that need one leader to stay for long.
func drawSyncFailpoints(random *rand.Rand) map[failpoint]float64 {
	return oneOf(random, nil, map[failpoint]float64{
		powerLossInWrite:   oneOf(random, 0, 0.001),
		delayLeaderWrite:   0.03,
		deposeAfterSend:    oneOf(random, 0.3, 0.6),
		powerLossAfterSend: oneOf(random, 0.05, 0.2),
		failAfterSend:      oneOf(random, 0, 0.05),
	})
}

// maxFailpointTime limits how long a pause or a full disk lasts.
const maxFailpointTime = 3 * time.Second

// injector decides when the failpoints of a cluster fire. It is safe for concurrent use.
type injector struct {
	mu     sync.Mutex
	random *rand.Rand
	armed  map[failpoint]float64 // the enabled failpoints, with their probabilities
}

// arm replaces the enabled failpoints.
func (i *injector) arm(failpoints map[failpoint]float64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.armed = failpoints
}

// disarm disables all failpoints.
func (i *injector) disarm() { i.arm(nil) }

// draw reports whether f fires now, and for how long.
func (i *injector) draw(f failpoint) (time.Duration, bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	probability, armed := i.armed[f]
	if !armed {
		return 0, false
	}
	roll := i.random.Float64()
	if roll >= probability {
		return 0, false
	}
	limit := oneOf(i.random, maxFailpointTime/100, maxFailpointTime) // half of the faults are very short
	return upTo(i.random, limit), true
}

// choose returns a random subset of nodes.
func (i *injector) choose(nodes []*machine) []*machine {
	i.mu.Lock()
	defer i.mu.Unlock()
	return subset(i.random, i.random.Float64(), nodes...)
}

// tryFailpoint decides whether f fires at the current operation of proc. If so, it records an event, and returns a
// random length for the fault, which the caller injects.
//
// The simulation checks that a quorum of healthy nodes keeps committing, so a node with a fault must not count as
// healthy. markFaulty(0) excludes the node briefly. If the fault lasts, the caller calls markFaulty with its length.
func (proc *process) tryFailpoint(f failpoint) (time.Duration, bool) {
	c := proc.machine.cluster
	length, fires := c.injector.draw(f)
	if !fires || proc.isDead() {
		return 0, false
	}
	c.recordEvent(proc.machine, "failpoint", string(f))
	proc.machine.markFaulty(0)
	return length, true
}

// maybePause sleeps if f fires.
func (proc *process) maybePause(f failpoint) {
	if length, fires := proc.tryFailpoint(f); fires {
		proc.machine.markFaulty(length)
		wakeup.Sleep(proc.ctx, length)
	}
}

// maybeCrash kills and restarts the node if f fires.
func (proc *process) maybeCrash(f failpoint) {
	if _, fires := proc.tryFailpoint(f); fires {
		proc.machine.kill(proc, "killed", string(f))
		proc.machine.start()
	}
}

// maybeLosePower kills and restarts the node and a random subset of the others if f fires.
func (proc *process) maybeLosePower(f failpoint) {
	if _, fires := proc.tryFailpoint(f); !fires {
		return
	}
	c := proc.machine.cluster
	var killed []*machine
	for _, m := range append(c.injector.choose(c.machines), proc.machine) {
		if victim := m.running(); victim != nil {
			m.kill(victim, "killed", string(f))
			m.markFaulty(0)
			killed = append(killed, m)
		}
	}
	for _, m := range killed {
		m.start()
	}
}

// electionTime is enough for an election on healthy disks and links. It is 40 ms: maxWrite, the longest write to a
// healthy disk, is 2 ms.
const electionTime = 20 * maxWrite

// leaderWriteFault is what failpoints do to a write of a leader. It is usually zero.
type leaderWriteFault struct {
	delay   time.Duration // 40 to 140 ms
	deposes bool          // a follower starts an election during the delay
}

func (proc *process) drawLeaderWriteFault() leaderWriteFault {
	length, fires := proc.tryFailpoint(delayLeaderWrite)
	if !fires {
		return leaderWriteFault{}
	}
	_, deposes := proc.tryFailpoint(deposeAfterSend)
	delay := electionTime + length/30 // length is below 3 s, so it adds up to 100 ms
	return leaderWriteFault{delay: delay, deposes: deposes}
}

// freeSpaceCacheTime is how long the storage relies on its last check of the free space.
const freeSpaceCacheTime = 250 * time.Millisecond

// maybeFillDisk fills the disk for a while if f fires. It then sleeps until the storage's cached free space is out
// of date, so that the caller's write finds the disk full.
func (proc *process) maybeFillDisk(f failpoint) {
	if length, fires := proc.tryFailpoint(f); fires {
		length += freeSpaceCacheTime + maxWrite // the fault must outlast the sleep and the write
		proc.machine.markFaulty(length)
		proc.drive.fillFor(length)
		wakeup.Sleep(proc.ctx, freeSpaceCacheTime)
	}
}
