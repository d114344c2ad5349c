package sim

import (
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file works out which sets of nodes should be able to commit despite the current faults, for
// [runner.checkProgress]. During a membership change, nodes can disagree about who the voters are, so such a
// set must be a majority in the view of each.

// healthyQuorums returns each set of healthy nodes, such as "n1 n3", that have usable links to each
// other, and are a majority in the configuration of every running node.
func (c *Cluster) healthyQuorums(usable func(faults.LinkState) bool) (quorums []string) {
	var configurations [][]string // the voters, according to each running node
	var voters []*machine         // the nodes that consider themselves voters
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
		lacksMajority := func(configuration []string) bool { return !isMajority(names, configuration) }
		if len(names) > 0 && !slices.ContainsFunc(configurations, lacksMajority) {
			quorums = append(quorums, strings.Join(names, " "))
		}
	}
	return quorums
}

// isMajority reports whether group contains more than half of voters.
func isMajority(group, voters []string) bool {
	missing := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(group, name) })
	return 2*len(missing) < len(voters)
}

// expectedVoters returns the voters according to m, or nil if m is down.
//
// A node that has just restarted does not run raft yet, so the result is then the voters that it knew last. The node
// thus counts as healthy as soon as its process starts, and a slow start fails the progress check.
func (m *machine) expectedVoters() []string {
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
func (m *machine) knownVoters() (names []string) {
	// A node in term 0 has no log yet, and would only list the members that it was configured with.
	if b := m.backend(); b != nil && b.Term() > 0 {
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
func (c *Cluster) connectedGroups(nodes []*machine, usable func(faults.LinkState) bool) [][]*machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Start with the empty group.
	groups := [][]*machine{nil}
	for _, m := range nodes {
		running := m.process != nil && !m.process.stopping.Load() && !m.paused
		if !running || m.disk != faults.DiskHealthy || c.Now() <= m.faultyUntil {
			continue
		}
		disconnected := func(other *machine) bool {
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

// isLossless reports whether a link delivers all data, however slowly.
func isLossless(s faults.LinkState) bool {
	return !s.Cut && !s.HalfOpen && s.MTU == 0 && s.ResetEvery == 0
}

// isNormal reports whether a link is neither lossy nor slow.
func isNormal(s faults.LinkState) bool { return isLossless(s) && !s.Slow() }

// markFaulty excludes m from healthy quorums while a failpoint's fault lasts. The progress check looks only once per
// commitPoll, and could miss a shorter fault, so m is excluded for at least commitPoll.
func (m *machine) markFaulty(length time.Duration) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.faultyUntil = max(m.faultyUntil, m.cluster.Now()+max(length, commitPoll))
}
