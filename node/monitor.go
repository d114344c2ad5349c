package node

import (
	"cmp"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/raftnet"
)

// defaultMonitorInterval is the default of [Deps.MonitorInterval].
const defaultMonitorInterval = time.Second

// monitorLoop asks the voters for their state once per interval, until the node closes. It uses the responses for
// two checks:
//
//	Is this node's state correct?  If a quorum has another digest, the node stops. See divergence.go.
//	Is this node keeping up?       If not, it reports that it is not ready. See progress.go.
//
// A digest is a hash of a node's state. The parameter self provides the member list and the connections to the members.
func (n *Node) monitorLoop(self api.Config, metrics *metrics) {
	interval := cmp.Or(n.deps.MonitorInterval, defaultMonitorInterval)
	digests := digestChecker{own: self.ID, logger: n.deps.Logger}
	loggedProblem := ""
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-wakeup.Next(interval):
		}

		compared, voters := comparedMembers(self)
		metrics.initPeers(self.ID, compared)
		states := self.CollectStatus(n.ctx, compared)
		n.recordAddrs(states)
		if err := digests.check(voters, states); err != nil {
			n.fail(err)
			return
		}

		r := n.raft.Load()
		if r == nil { // still starting, and not serving anyway
			continue
		}
		n.updateDispute(r, &digests)
		n.updateBlocked(r.Health(), interval)
		n.progress.check(highestAppliedIndex(states))
		loggedProblem = n.logProblem(loggedProblem)
	}
}

func (n *Node) recordAddrs(states []*peerpb.StateResponse) {
	n.apiAddrs.Clear() // a lookup meanwhile asks the members itself
	for _, s := range states {
		if s != nil {
			n.apiAddrs.Store(s.GetId(), s.GetApiAddr())
		}
	}
}

// updateDispute reacts to a "tie": the digests differ, and no quorum shows who is right. This node may be the wrong
// one, so it proposes no changes to leases. If the tie lasts, the node also reports that it is not ready.
func (n *Node) updateDispute(r *raftnet.Node, digests *digestChecker) {
	r.SetDisputed(digests.tiedAt) // the log index of the tie, or 0 if there is none
	tieHasLasted := digests.tiedChecks >= tieRounds
	n.disputed.Store(tieHasLasted)
}

// updateBlocked makes the node not ready while an operation, such as a log write, hangs.
func (n *Node) updateBlocked(health raftnet.Health, interval time.Duration) {
	toleratedStall := stallRounds*interval + health.CommitLatency // 5 s by default, plus the usual time of a commit
	n.blocked.Store(health.Stalled > toleratedStall)
}

func highestAppliedIndex(states []*peerpb.StateResponse) (highest uint64) {
	for _, s := range states {
		highest = max(highest, s.GetAppliedIndex())
	}
	return highest
}

// comparedMembers returns the members whose states are compared, which are the voters and this node.
// It also returns the IDs of the voters.
func comparedMembers(self api.Config) (compared []api.Member, voters []string) {
	for _, m := range self.Backend().Members() {
		if m.Role == api.RoleVoter {
			voters = append(voters, m.ID)
		}
		if m.Role == api.RoleVoter || m.ID == self.ID {
			compared = append(compared, m)
		}
	}
	return compared, voters
}

// logProblem returns why the node is not ready, or "" if nothing is wrong. It logs a change from previous.
func (n *Node) logProblem(previous string) string {
	problem := n.condition().Problem
	// A problem can give way to another reason, as when a leader without a quorum steps down. Those reasons alone are
	// not logged, because every start and election has them.
	if err := n.health.NotReady(); err != nil && previous != "" {
		problem = err.Error()
	}
	switch problem {
	case previous:
	case "":
		n.deps.Logger.Info("readiness problem resolved", "problem", previous)
	default:
		n.deps.Logger.Warn("this node is not ready", "problem", problem)
	}
	return problem
}
