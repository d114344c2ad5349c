package sim

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/node"
)

const (
	// evidenceTime is how long members may take to learn of progress, according to docs/operations/disaster-recovery.md.
	evidenceTime = 3 * time.Second
	// rejectionTime is long enough for a start, an election and a grant, if the nodes allow them.
	rejectionTime = 8 * time.Second
)

// operatorRun executes an [operatorPlan].
type operatorRun struct {
	*scenario
	operatorPlan
	ledger ledger
	copies map[int]string // directories, by node
	// undetected is set once a quorum with a rolled-back node was expected to serve.
	undetected bool
}

// RunOperatorFault runs and checks the operator fault of a seed.
func RunOperatorFault(t *testing.T, seed uint64) {
	r := &operatorRun{operatorPlan: drawOperatorPlan(seed), copies: map[int]string{}}
	t.Logf("%+v\nrerun: go test ./jepsen-like/internal/sim -run TestOperatorFaults -first %d -seeds 1 -count 10", r.operatorPlan, seed)
	runScenarioWith(t, Config{Seed: seed, Nodes: len(r.fates), Recorder: history.NewRecorder(nil)}, nil, func(s *scenario) {
		r.scenario = s
		r.run()
		if violations := r.ledger.violations; len(violations) > 0 && r.undetected {
			s.t.Log("as documented:", violations[0])
		} else if len(violations) > 0 {
			s.caught("exclusion", "%s", violations[0])
		}
	})
}

func (r *operatorRun) run() {
	clusterID := r.status(r.leader()).ClusterID
	defer r.compete("old", "")()
	defer r.compete("rival", "")()
	r.awaitGrant("old")
	r.awaitGrant("rival")
	r.each(r.Kill, absent)
	r.takeCopies(olderCopy)
	r.takeCopies(newerCopy)

	r.each(r.Kill, restarted, wiped, olderCopy, newerCopy)
	if r.late {
		r.each(r.Kill, untouched)
	}
	r.replaceDisks()
	if r.second {
		r.initSecondCluster()
	} else {
		clusterID = "" // a new client needs it only to tell two clusters apart
	}
	defer r.compete("new", clusterID)()
	if r.late {
		r.startAndCheck(absent, wiped, olderCopy, newerCopy)
	}
	// This also restarts the nodes that have exited, as a supervisor would.
	r.startAndCheck(absent, wiped, olderCopy, newerCopy, restarted, untouched)
}

func (r *operatorRun) each(do func(node int) error, fates ...fate) {
	for _, i := range r.nodes(fates...) {
		require.NoError(r.t, do(i))
	}
}

// takeCopies copies the directories of the nodes with fate f at one instant, and lets the copies age.
func (r *operatorRun) takeCopies(f fate) {
	nodes := r.nodes(f)
	if len(nodes) == 0 {
		return
	}
	if r.stopped[f] {
		r.each(r.Terminate, f)
		for _, i := range nodes {
			r.until(nodeName(i)+" stops", func() bool { return r.machines[i].running() == nil })
		}
	}
	synctest.Wait()
	for _, i := range nodes {
		dir, err := os.MkdirTemp(r.dir, "copy-")
		require.NoError(r.t, err)
		if proc := r.machines[i].running(); proc != nil {
			require.NoError(r.t, proc.drive.copyTo(proc.dir, dir))
		} else {
			require.NoError(r.t, os.CopyFS(dir, os.DirFS(r.machines[i].dir)))
		}
		r.copies[i] = dir
	}
	r.each(r.Start, f)
	r.awaitGrant("old")
	epoch := r.granted(r.leader(), string(f), "operator", time.Second).Record.Epoch
	for _, i := range nodes {
		r.awaitEpoch(i, string(f), epoch)
	}
	time.Sleep(evidenceTime)
}

func (r *operatorRun) replaceDisks() {
	for _, i := range r.nodes(wiped) {
		r.wipe(i)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, dir := range r.copies {
		r.machines[i].dir = dir
	}
}

// initSecondCluster makes the wiped nodes a cluster of their own, under their old names and addresses.
// They are partitioned meanwhile, because a member that dials them would prevent it.
func (r *operatorRun) initSecondCluster() {
	var peers []node.Peer
	var endpoints []string
	for _, i := range r.nodes(wiped) {
		peers, endpoints = append(peers, node.Peer{ID: nodeName(i), Addr: peerAddr(i)}), append(endpoints, apiAddr(i))
	}
	for _, i := range r.nodes(wiped) {
		r.mu.Lock()
		r.machines[i].config.Cluster = peers
		r.mu.Unlock()
		for _, j := range r.nodes(untouched) {
			r.SetLink(j, i, faults.LinkState{Cut: true})
		}
	}
	r.each(r.Start, wiped)
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	require.NoError(r.t, r.Init(ctx, endpoints...))
	r.leader(r.nodes(untouched)...)
	for _, i := range r.nodes(wiped) {
		r.heal(i)
	}
}

// startAndCheck starts the nodes with these fates, and compares what happens with the plan.
func (r *operatorRun) startAndCheck(fates ...fate) {
	up := r.nodes(fates...)
	want, exposed := r.expect(up)
	r.t.Logf("with nodes %v: %s", up, want)
	r.each(r.Start, fates...)
	r.repeatInit()
	switch {
	case r.undetected: // the logs have diverged, so only the exits of the copies are guaranteed
		time.Sleep(evidenceTime)
	case want == undetectable:
		r.undetected = true
		r.awaitGrant("new") // otherwise the exemption is wider than necessary
	case want == serves:
		r.awaitGrant("new")
		r.awaitGrant("old")
	default:
		time.Sleep(rejectionTime)
		if r.ledger.count("new") > 0 {
			r.caught("rejection", "a lease was granted without an intact quorum")
		}
	}
	for _, i := range up {
		r.checkNode(i, slices.Contains(exposed, i))
	}
}

// repeatInit runs init against each wiped node. It must have no effect unless all nodes are wiped.
func (r *operatorRun) repeatInit() {
	if nodes := r.nodes(wiped); len(nodes) < len(r.fates) {
		for _, i := range nodes {
			ctx, cancel := withTimeout(time.Second)
			_ = r.Init(ctx, apiAddr(i)) // checkNode looks for the effect
			cancel()
		}
	}
}

func (r *operatorRun) checkNode(i int, exposed bool) {
	var last history.NodeEvent
	for _, e := range r.options.Recorder.Run().Events {
		if e.Node == nodeName(i) && e.What != diverged { // the log oracle assumes a single history
			last = e
		}
	}
	rolledBack := strings.HasPrefix(last.Detail, exitText(node.ExitRolledBack))
	switch {
	case exposed != rolledBack, last.What == exited && !exposed && !r.undetected:
		r.caught("exits", "%s (%s) must exit: %t, but has %s %s", last.Node, r.fates[i], exposed, last.What, last.Detail)
	case r.fates[i] == wiped && !r.second && r.machines[i].backend() != nil:
		r.caught("rejection", "%s has entered a cluster with an empty directory", last.Node)
	}
}
