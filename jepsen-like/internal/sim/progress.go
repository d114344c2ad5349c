package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/chaos/faults"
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
	since   map[string]time.Duration
	quorum  string
	longest time.Duration
}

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

// holdFaults may suspend the schedule and the failpoints until an entry commits, because most faults
// are shorter than the bounds.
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

// commitsWhile reports whether any node commits a new entry before waiting, which it polls, returns
// false.
func (c *Cluster) commitsWhile(waiting func() bool) bool {
	var proposers sync.WaitGroup
	defer proposers.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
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

// healthyQuorums returns each set of healthy nodes, such as "n1 n3", that have usable links to each
// other, and are a majority in the configuration of every running node.
func (c *Cluster) healthyQuorums(usable func(faults.LinkState) bool) (quorums []string) {
	var configurations [][]string
	var voters []*nodeHost
	for _, m := range c.machines {
		if names := m.expectedVoters(); len(names) > 0 {
			configurations = append(configurations, names)
			if slices.Contains(names, m.config.ID) {
				voters = append(voters, m)
			}
		}
	}

	for _, group := range c.connectedGroups(voters, usable) {
		var names []string
		for _, m := range group {
			names = append(names, m.config.ID)
		}
		lacksMajority := func(voters []string) bool { return !isMajority(names, voters) }
		if len(names) > 0 && !slices.ContainsFunc(configurations, lacksMajority) {
			quorums = append(quorums, strings.Join(names, " "))
		}
	}
	return quorums
}

func isMajority(group, voters []string) bool {
	missing := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(group, name) })
	return 2*len(missing) < len(voters)
}

// expectedVoters is knownVoters, except that a starting node has the voters of its previous process.
// So the time that it takes to start raft counts toward the bounds.
func (m *nodeHost) expectedVoters() []string {
	names := m.knownVoters()
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	if m.process == nil {
		return nil
	}
	if names != nil {
		m.voters = names
	}
	return m.voters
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

// connectedGroups returns all subsets of nodes that have no shutdown, pause, disk fault or failpoint in effect,
// and whose links to each other are usable.
func (c *Cluster) connectedGroups(nodes []*nodeHost, usable func(faults.LinkState) bool) [][]*nodeHost {
	c.mu.Lock()
	defer c.mu.Unlock()
	groups := [][]*nodeHost{nil}
	for _, m := range nodes {
		running := m.process != nil && !m.process.stopping.Load() && !m.stopped
		if !running || m.disk != faults.DiskHealthy || c.Now() <= m.faultyUntil {
			continue
		}
		disconnected := func(other *nodeHost) bool {
			return !usable(c.links[route{m.host, other.host}]) || !usable(c.links[route{other.host, m.host}])
		}
		// Every group so far yields one more, with m, if m is connected to all its members.
		for _, group := range groups {
			if !slices.ContainsFunc(group, disconnected) {
				groups = append(groups, append(slices.Clone(group), m))
			}
		}
	}
	return groups
}

func isLossless(s faults.LinkState) bool {
	return !s.Cut && !s.HalfOpen && s.MTU == 0 && s.ResetEvery == 0
}

func isNormal(s faults.LinkState) bool { return isLossless(s) && !s.Slow() }

// markFaulty excludes m from healthy quorums for that long, and for at least one poll.
func (m *nodeHost) markFaulty(length time.Duration) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.faultyUntil = max(m.faultyUntil, m.cluster.Now()+max(length, commitPoll))
}
