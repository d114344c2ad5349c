package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// awaitCommit waits for any node to commit a new entry, and reports whether one did. It calls keepWaiting
// every commitPoll, and gives up when that returns false.
func (c *Cluster) awaitCommit(keepWaiting func() bool) bool {
	probe := c.startCommitProbe()
	defer probe.stop()
	for keepWaiting() {
		committed := probe.poll()
		if committed {
			return true
		}
	}
	return false
}

// commitProbe detects that the cluster commits a new entry. An idle cluster may have nothing to commit, so the probe
// makes the leader propose a tick, an entry without mutations.
type commitProbe struct {
	machines     []*machine
	lastOldIndex uint64 // the highest index that any node had at the start

	proposers     sync.WaitGroup
	stopProposing context.CancelFunc
	// proposingEnded is closed by the first tick that commits, or by stop.
	proposingEnded <-chan struct{}
}

func (c *Cluster) startCommitProbe() *commitProbe {
	ctx, cancel := context.WithCancel(context.Background())
	p := &commitProbe{machines: c.machines, stopProposing: cancel, proposingEnded: ctx.Done()}
	for _, m := range c.machines {
		p.lastOldIndex = max(p.lastOldIndex, m.synced.lastIndex())
		p.proposers.Go(func() { p.proposeLoop(ctx, m) })
	}
	return p
}

// proposeLoop proposes a tick whenever m is the leader.
func (p *commitProbe) proposeLoop(ctx context.Context, m *machine) {
	for ctx.Err() == nil {
		if b := m.backend(); b != nil && b.IsLeader() {
			if err := b.Tick(ctx); err == nil {
				p.stopProposing()
			}
		}
		wakeup.Sleep(ctx, commitPoll)
	}
}

// poll waits up to commitPoll, and reports whether a new entry has been committed. Do not call it after stop.
func (p *commitProbe) poll() bool {
	select {
	case <-p.proposingEnded:
		return true
	case <-time.After(commitPoll):
	}
	// The tick may be queued behind many other new entries. Any of those proves progress too.
	return slices.ContainsFunc(p.machines, func(m *machine) bool {
		b := m.backend()
		return b != nil && b.IsLeader() && b.AppliedIndex() > p.lastOldIndex
	})
}

func (p *commitProbe) stop() {
	p.stopProposing()
	p.proposers.Wait()
}
