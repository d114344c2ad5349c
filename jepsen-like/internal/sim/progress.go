package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

const (
	// commitBound is the time in which a connected quorum must commit a new entry: four election
	// timeouts. slowCommitBound applies while a link is slow, because a follower may have to catch up.
	commitBound     = 20 * time.Second
	slowCommitBound = 90 * time.Second
	commitPoll      = 50 * time.Millisecond
)

// progressChecker checks liveness during faults. Most faults are shorter than any bound, so it keeps
// them in place until the cluster has committed an entry. Each such wait is a window.
type progressChecker struct {
	runner *runner
	random *rand.Rand
	// share is the probability of a window at each opportunity. It is low for most seeds, whose faults
	// must also hit a cluster that has not recovered.
	share float64
	// longest is the longest window so far. It extends the bound, because after a stall the failure
	// detector tolerates one of twice the length.
	longest time.Duration
	// examined is set once a window has ended with a commit.
	examined bool
}

func newProgressChecker(r *runner) *progressChecker {
	p := &progressChecker{runner: r, random: newRandom(r.seed, "progress"), share: 0.25}
	switch {
	case isLinkSeed(r.seed):
		p.share = 1
	case isSlowSeed(r.seed): // the canary requires more, and only tolerates stalls of the planned length
		p.share = 0
	}
	return p
}

// armFailpoints enables the seed's failpoints. A link seed must examine a window first, since they can
// stop a majority for the rest of its faults.
func (p *progressChecker) armFailpoints() {
	if r := p.runner; p.examined || !isLinkSeed(r.seed) {
		r.cluster.injector.arm(r.profile.failpoints)
	}
}

// hold may examine one window. The faults must not change until it returns.
func (p *progressChecker) hold() {
	r, c := p.runner, p.runner.cluster
	if p.random.Float64() >= p.share || c.connectedQuorum() == nil {
		return
	}
	bound := commitBound
	if c.hasSlowLink() {
		if !isLinkSeed(r.seed) {
			return // with tiny batches, catching up takes a round trip for each entry
		}
		bound = slowCommitBound
	}
	bound += 2 * p.longest
	c.injector.arm(nil)
	defer p.armFailpoints()
	began := c.Now()
	committed := c.commitsWithin(bound)
	took := c.Now() - began
	p.longest = max(p.longest, took)
	if committed {
		p.examined = true
		r.recorder.AddEvent(history.NodeEvent{What: quorumCommitted, At: c.Now(), Detail: fmt.Sprintf("after %v, with a bound of %v", took, bound)})
	} else if quorum := c.connectedQuorum(); quorum != nil && took >= bound {
		r.passes(quorumStalled, fmt.Errorf("%v are healthy and connected, but no new entry was committed in %v", quorum, bound))
		p.share = 0 // the run has failed, and such windows are expensive
	}
}

// commitsWithin reports whether any node commits a new entry in time. It gives up early if the
// quorum is lost, as when a node finishes its shutdown.
func (c *Cluster) commitsWithin(bound time.Duration) bool {
	var proposers sync.WaitGroup
	defer proposers.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), bound)
	defer cancel()
	committed := make(chan struct{}, len(c.machines))
	for _, m := range c.machines {
		proposers.Go(func() {
			for ; ctx.Err() == nil; _ = sleep(ctx, commitPoll) {
				if b := m.backend(); b != nil && b.IsLeader() && b.Tick(ctx) == nil {
					committed <- struct{}{}
					return
				}
			}
		})
	}
	for ctx.Err() == nil && c.connectedQuorum() != nil {
		select {
		case <-committed:
			return true
		case <-time.After(commitPoll):
		}
	}
	return false
}

// connectedQuorum returns the names of healthy nodes that all reach each other, and are a majority
// in the configuration of every running node. It returns nil if there are none.
func (c *Cluster) connectedQuorum() []string {
	var configurations [][]string
	var voters []*nodeHost
	for _, m := range c.machines {
		if names := m.knownVoters(); len(names) > 0 {
			configurations = append(configurations, names)
			if slices.Contains(names, m.config.ID) {
				voters = append(voters, m)
			}
		}
	}
	for _, group := range c.connectedGroups(voters) {
		var names []string
		for _, m := range group {
			names = append(names, m.config.ID)
		}
		if !slices.ContainsFunc(configurations, func(voters []string) bool { return !isMajority(names, voters) }) {
			return names
		}
	}
	return nil
}

func isMajority(group, voters []string) bool {
	missing := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(group, name) })
	return 2*len(missing) < len(voters)
}

// knownVoters returns the voters in the configuration of m, or nil if raft does not run.
func (m *nodeHost) knownVoters() (names []string) {
	if b := m.backend(); b != nil && b.Term() > 0 { // an empty node lists the initial members
		for _, member := range b.Members() {
			if member.Role == api.RoleVoter {
				names = append(names, member.ID)
			}
		}
	}
	return names
}

// connectedGroups returns all subsets of nodes that have no pause or disk fault, and whose links to
// each other are at worst slow.
func (c *Cluster) connectedGroups(nodes []*nodeHost) [][]*nodeHost {
	c.mu.Lock()
	defer c.mu.Unlock()
	groups := [][]*nodeHost{nil}
	for _, m := range nodes {
		if m.stopped || m.disk != faults.DiskHealthy {
			continue
		}
		disconnected := func(other *nodeHost) bool {
			return isLossy(c.links[route{m.host, other.host}]) || isLossy(c.links[route{other.host, m.host}])
		}
		for _, group := range groups {
			if !slices.ContainsFunc(group, disconnected) {
				groups = append(groups, append(slices.Clone(group), m))
			}
		}
	}
	return groups
}

func isLossy(s faults.LinkState) bool { return s.Cut || s.HalfOpen || s.MTU > 0 || s.ResetEvery > 0 }

// hasSlowLink reports whether any link between nodes has a delay or a limited bandwidth.
func (c *Cluster) hasSlowLink() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r, s := range c.links {
		if r.from > outside && r.to > outside && s.Slow() {
			return true
		}
	}
	return false
}
