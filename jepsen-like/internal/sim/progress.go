package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

const (
	// commitBound is the time in which a healthy quorum must commit a new entry. A holder with the
	// recommended TTL survives about 4.5 s. slowCommitBound applies to a quorum with a slow link, because
	// a follower may have to catch up.
	commitBound     = 3 * time.Second
	slowCommitBound = 90 * time.Second
	commitPoll      = 50 * time.Millisecond
	// windowPause is the time between two windows. A window that takes longer is an outage.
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
	for sleep(ctx, windowPause) == nil {
		normal := quorumWait{}
		slow := quorumWait{}
		c.commitsWhile(func() bool {
			normal.observe(c.healthyQuorums(isNormal), c.Now())
			slow.observe(c.healthyQuorums(isLossless), c.Now())
			return ctx.Err() == nil
		})
		if slow.quorum == "" { // no quorum was healthy, so the window proves nothing
			continue
		}
		c.expect(quorumStalled, normal.longest < commitBound && slow.longest < slowCommitBound,
			"no new entry was committed while %v were healthy on normal links, and %v on any links", normal, slow)
		if normal.longest > windowPause {
			r.recorder.AddEvent(history.NodeEvent{What: quorumWaited, At: c.Now(), Detail: normal.longest.String()})
		}
	}
}

// quorumWait finds the quorum that has been healthy for the longest time without interruption.
type quorumWait struct {
	since   map[string]time.Duration // for each quorum that is healthy now, such as "n1 n3", since when
	quorum  string                   // the one that was healthy for longest, or "" if none was
	longest time.Duration            // for how long
}

// observe records which quorums are healthy now. Any other starts from zero when it is healthy again.
func (w *quorumWait) observe(healthy []string, now time.Duration) {
	since := map[string]time.Duration{}
	for _, quorum := range healthy {
		since[quorum] = w.since[quorum]
		if since[quorum] == 0 {
			since[quorum] = now
		}
		if waited := now - since[quorum]; waited >= w.longest {
			w.quorum = quorum
			w.longest = waited
		}
	}
	w.since = since
}

func (w quorumWait) String() string { return fmt.Sprintf("[%s] (for %v)", w.quorum, w.longest) }

// holdFaults sometimes keeps the current faults in place, and injects no new ones, until an entry commits. Most
// faults are shorter than the bounds, so a cluster that is stuck until its fault heals would otherwise pass the
// check.
func (r *runner) holdFaults(random *rand.Rand) {
	c := r.cluster
	// Most seeds have tiny batches, which take a round trip for each entry to catch up. So slow links
	// count as usable only with the production limits of a link seed.
	usable := isNormal
	switch {
	case isLinkSeed(r.seed):
		usable = isLossless
	case isSlowSeed(r.seed), isGraySeed(r.seed): // their faults must have the planned length
		return
	case random.IntN(4) > 0: // faults must also hit a cluster that has not recovered
		return
	}
	c.injector.arm(nil)
	defer c.injector.arm(r.profile.failpoints)
	deadline := c.Now() + slowCommitBound + 2*windowPause
	c.commitsWhile(func() bool { return c.Now() < deadline && c.healthyQuorums(usable) != nil })
}

// commitsWhile waits for any node to commit a new entry, and reports whether one did. It calls waiting at every
// poll, and gives up when that returns false.
func (c *Cluster) commitsWhile(waiting func() bool) bool {
	var proposers sync.WaitGroup
	defer proposers.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	// An idle cluster may have nothing to commit, so each node proposes a tick, an entry without mutations,
	// whenever it is the leader. The first tick that commits cancels ctx. Any entry after the index stored is
	// new.
	var stored uint64
	for _, m := range c.machines {
		stored = max(stored, m.synced.lastIndex())
		proposers.Go(func() {
			for ctx.Err() == nil {
				if b := m.backend(); b != nil && b.IsLeader() {
					if err := b.Tick(ctx); err == nil {
						cancel()
					}
				}
				_ = sleep(ctx, commitPoll)
			}
		})
	}

	// With tiny batches, the tick can wait behind many other new entries.
	appliedNew := func(m *nodeHost) bool {
		b := m.backend()
		return b != nil && b.IsLeader() && b.AppliedIndex() > stored
	}
	for waiting() {
		err := sleep(ctx, commitPoll)
		tickCommitted := err != nil
		if tickCommitted || slices.ContainsFunc(c.machines, appliedNew) {
			return true
		}
	}
	return false
}
