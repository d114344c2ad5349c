package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file checks liveness: a cluster that never commits anything would pass every safety check. So whenever a quorum
// is "healthy", meaning that its nodes have no fault and can reach each other, it must commit in time:
//
//   - Within commitBound if its links are normal (isNormal).
//   - Within slowCommitBound if its links may be slow, but lose nothing (isLossless).
//
// quorums.go works out which quorums are healthy.

const (
	// commitBound is the time in which a healthy quorum must commit a new entry. It is well below the outage
	// of about 4.5 s that a holder with a TTL of 10 s survives.
	commitBound = 3 * time.Second
	// slowCommitBound applies to a quorum with a slow link, over which a follower may have to catch up first.
	slowCommitBound = 90 * time.Second
	commitPoll      = 50 * time.Millisecond
	// windowPause is the time between two waits for a commit. A wait that is longer than this is listed as an
	// outage in the report, but is no failure.
	windowPause = 200 * time.Millisecond
)

// checkProgress checks, until ctx ends, that the cluster commits whenever faults leave a quorum of
// nodes healthy and connected. It repeatedly waits for a new entry to commit. Each such wait is a
// window, and fails the check if one quorum was healthy in it for longer than the bound.
//
// For example, n1 is partitioned for 10 s, while n2 and n3 stay healthy and connected. Those two must commit
// within commitBound. If n2 crashes after 1 s, no quorum is healthy, and the rest of the wait does not count.
func (r *runner) checkProgress(ctx context.Context) {
	c := r.cluster
	for wakeup.Sleep(ctx, windowPause) {
		onNormalLinks, onLosslessLinks := c.measureWindow(ctx)
		if !onLosslessLinks.sawQuorum() { // no quorum was healthy, so the window proves nothing
			continue
		}
		c.expect(eventQuorumStalled, onNormalLinks.longest < commitBound && onLosslessLinks.longest < slowCommitBound,
			"no new entry was committed while %v were healthy on normal links, and %v on any links",
			onNormalLinks, onLosslessLinks)
		if onNormalLinks.longest > windowPause {
			waited := onNormalLinks.longest.String()
			r.recorder.AddEvent(history.NodeEvent{What: eventQuorumWaited, At: c.Now(), Detail: waited})
		}
	}
}

// measureWindow waits for a commit, and returns for how long a quorum was healthy meanwhile.
func (c *Cluster) measureWindow(ctx context.Context) (onNormalLinks, onLosslessLinks quorumWait) {
	probe := c.startCommitProbe()
	defer probe.stop()
	for {
		onNormalLinks.observe(c.healthyQuorums(isNormal), c.Now())
		onLosslessLinks.observe(c.healthyQuorums(isLossless), c.Now())
		if ctx.Err() != nil {
			break
		}
		committed := probe.poll()
		if committed {
			break
		}
	}
	return onNormalLinks, onLosslessLinks
}

// quorumWait finds the quorum that has been healthy for the longest time without interruption.
type quorumWait struct {
	since   map[string]time.Duration // for each quorum that is healthy now, such as "n1 n3", since when
	quorum  string                   // the one that was healthy for longest, or "" if none was
	longest time.Duration            // for how long
}

// observe records which quorums are healthy now. A quorum that is not starts from zero when it is healthy again.
func (w *quorumWait) observe(healthy []string, now time.Duration) {
	since := map[string]time.Duration{}
	for _, quorum := range healthy {
		since[quorum] = now
		if earlier, wasHealthy := w.since[quorum]; wasHealthy {
			since[quorum] = earlier
		}
		if waited := now - since[quorum]; waited >= w.longest {
			w.quorum = quorum
			w.longest = waited
		}
	}
	w.since = since
}

func (w quorumWait) sawQuorum() bool { return w.quorum != "" }

func (w quorumWait) String() string { return fmt.Sprintf("[%s] (for %v)", w.quorum, w.longest) }

// prolongFaults sometimes keeps the current faults in place, and injects no new ones, until an entry commits. Most
// faults are shorter than the bounds, so a cluster that is stuck until its fault heals would otherwise pass the
// check.
//
// The schedule calls it while faults are active, and is suspended until it returns.
func (r *runner) prolongFaults(random *rand.Rand) {
	switch kindOfSeed(r.seed) {
	case slowSeed, graySeed: // these test delays and the failure detector, so their faults must have the planned length
	case linkSeed: // tests replication over bad links
		r.prolongUntilCommit(isLossless)
	case mixedSeed: // has a random mix of faults
		// Prolong only one fault in four, so that faults also hit a cluster that has not recovered. Do not wait for a
		// quorum with a slow link: these seeds replicate in tiny batches, so its follower may never catch up.
		if random.IntN(4) == 0 {
			r.prolongUntilCommit(isNormal)
		}
	}
}

// prolongUntilCommit waits for a commit, as long as a healthy quorum is connected by usable links.
func (r *runner) prolongUntilCommit(usable func(faults.LinkState) bool) {
	c := r.cluster
	c.injector.disarm() // no failpoints during the wait
	defer c.injector.arm(r.profile.failpoints)
	deadline := c.Now() + slowCommitBound + 2*windowPause // long enough for checkProgress to fail
	c.awaitCommit(func() bool { return c.Now() < deadline && c.healthyQuorums(usable) != nil })
}
