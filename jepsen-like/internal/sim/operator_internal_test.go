package sim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/node"
)

// This file simulates an operator's mistakes. A seed gives each node a fate: it is left alone or restarted,
// its data directory is wiped, or it is "rolled back" to an older copy of that directory. Holders compete for
// keys throughout, and no key may get two owners.
//
// A rolled-back node has forgotten grants. It is "exposed", and must exit, when it meets a node that remembers it with
// more progress. If a quorum forms without any such witness, the rollback is undetectable. Two owners are then
// possible, as documented, so the test only logs them.
//
// For example, take three nodes. If one is rolled back, it exits, and the other two serve. If two are, the third
// exposes both, and nothing is granted. But if that third node is down, the two serve undetected.

const (
	// evidenceTime is how long members may take to learn of each other's progress, which is their evidence of
	// a later rollback. See docs/operations/disaster-recovery.md.
	evidenceTime = 3 * time.Second
	// rejectionTime is long enough for a start, an election and a grant, if the nodes allow them.
	rejectionTime = 8 * time.Second
	// anyCluster is the cluster ID with which a client accepts the first cluster that responds.
	anyCluster = ""
)

// fate is what an operator does to one node.
type fate string

const (
	untouched fate = "untouched"
	restarted fate = "restarted"
	absent    fate = "absent"     // intact, but down from before the first copy until the mistake
	wiped     fate = "wiped"      // restarted with an empty directory
	olderCopy fate = "older-copy" // rolled back to a copy that is taken early in the run
	newerCopy fate = "newer-copy" // rolled back to a copy that is taken later
)

func (f fate) rolledBack() bool { return f == olderCopy || f == newerCopy }

// current reports whether a node with fate f has up-to-date data.
func (f fate) current() bool { return f == untouched || f == restarted }

// exposes reports whether a node with fate f has evidence that a node with fate other was rolled back. A current node
// has seen progress beyond both copies. The newer copy has seen progress beyond the older one. An absent node was down,
// and has seen neither.
func (f fate) exposes(other fate) bool {
	return (f.current() && other.rolledBack()) || (f == newerCopy && other == olderCopy)
}

// operatorPlan is the operator fault of one seed.
type operatorPlan struct {
	fates []fate
	// stopped says which copies are taken of stopped nodes.
	stopped map[fate]bool
	// currentStartLate keeps the untouched and restarted nodes, which could expose a rollback, down until the others
	// have had time to elect a leader.
	currentStartLate bool
	// secondCluster initializes another cluster on the wiped nodes.
	secondCluster bool
}

func drawOperatorPlan(seed uint64) operatorPlan {
	random := newRandom(seed, "operator")
	oneIn := func(n int) bool { return random.IntN(n) == 0 }
	n := oneOf(random, 1, 3, 3, 3, 3, 3, 5, 5) // the size of the cluster
	mistakeSets := [][]fate{{wiped}, {newerCopy}, {olderCopy, newerCopy}, {wiped, olderCopy, newerCopy}}
	mistakes := mistakeSets[random.IntN(len(mistakeSets))]
	p := operatorPlan{fates: make([]fate, n), stopped: map[fate]bool{olderCopy: oneIn(2), newerCopy: oneIn(2)}}
	affected := 1 + random.IntN(1+random.IntN(n+1)) // how many nodes get a mistake; favors minorities
	// In a random order, the first nodes get one of the mistakes, the next may be absent, and the rest keep their data.
	for rank, i := range random.Perm(n) {
		switch {
		case rank < affected:
			p.fates[i] = mistakes[random.IntN(len(mistakes))]
		case rank == affected && oneIn(4):
			p.fates[i] = absent
		case oneIn(2):
			p.fates[i] = restarted
		default:
			p.fates[i] = untouched
		}
	}
	p.currentStartLate = slices.ContainsFunc(p.fates, fate.current) && oneIn(3)
	p.secondCluster = len(p.nodes(wiped))%2 == 1 && oneIn(2) // the second cluster gets an odd size
	return p
}

// nodes returns the nodes that have one of the fates.
func (p operatorPlan) nodes(fates ...fate) (nodes []int) {
	for i, f := range p.fates {
		if slices.Contains(fates, f) {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// outcome is what the original cluster does after the fault.
type outcome string

const (
	serves       outcome = "serves"       // a quorum of intact nodes grants leases
	rejects      outcome = "rejects"      // there is no quorum, so nothing is granted
	undetectable outcome = "undetectable" // a quorum grants leases, although it includes a rolled-back node
)

// expect returns what docs/operations/disaster-recovery.md guarantees if only the nodes in up are started: the outcome,
// and which nodes exit as rolled back. Exposed and wiped nodes cannot vote, and the others must be a majority.
func (p operatorPlan) expect(up []int) (result outcome, exposed []int) {
	result, voters := serves, 0
	for _, i := range up {
		f := p.fates[i]
		hasWitness := slices.ContainsFunc(up, func(j int) bool { return p.fates[j].exposes(f) })
		switch {
		case hasWitness:
			exposed = append(exposed, i)
		case f.rolledBack():
			result = undetectable
			voters++
		case f != wiped:
			voters++
		}
	}
	if voters <= len(p.fates)/2 {
		result = rejects
	}
	return result, exposed
}

// operatorRun executes an [operatorPlan].
type operatorRun struct {
	*scenario
	operatorPlan
	ledger ledger
	copies map[int]string // directories, by node
	// undetected is set once an undetectable rollback has happened. From then on, two owners do not fail the test.
	undetected bool
}

// RunOperatorFault runs and checks the operator fault of a seed.
func RunOperatorFault(t *testing.T, seed uint64) {
	r := &operatorRun{operatorPlan: drawOperatorPlan(seed), copies: map[int]string{}}
	t.Logf("%+v\nrerun: go test ./jepsen-like/internal/sim -run TestOperatorFaults -first %d -seeds 1 -count 10",
		r.operatorPlan, seed)
	cfg := Config{Seed: seed, Nodes: len(r.fates), Recorder: history.NewRecorder(nil)}
	runScenarioWith(t, cfg, noSetup, func(s *scenario) {
		r.scenario = s
		r.run()
		if violations := r.ledger.violations; len(violations) > 0 && r.undetected {
			s.t.Log("as documented:", violations[0])
		} else if len(violations) > 0 {
			s.reportViolation("exclusion", "%s", violations[0])
		}
	})
}

// run executes the plan. The holders "old" and "rival" compete from the start, while the directories are copied. The
// holder "new" starts after the mistake, so a grant to it shows that the cluster serves again.
func (r *operatorRun) run() {
	// Let the cluster work, and copy the directories that will be rolled back.
	clusterID := r.status(r.awaitLeader()).ClusterID
	stopOld := r.compete("old", anyCluster)
	defer stopOld()
	stopRival := r.compete("rival", anyCluster)
	defer stopRival()
	r.awaitGrant("old")
	r.awaitGrant("rival")
	r.each(r.Kill, absent)
	r.takeCopies(olderCopy)
	r.takeCopies(newerCopy)

	// Make the mistake.
	r.each(r.Kill, restarted, wiped, olderCopy, newerCopy)
	if r.currentStartLate {
		r.each(r.Kill, untouched)
	}
	r.replaceDisks()
	if r.secondCluster {
		r.initSecondCluster()
	} else {
		clusterID = anyCluster // a new client needs the ID only to tell two clusters apart
	}

	// Start the nodes, and check what the cluster does.
	stopNew := r.compete("new", clusterID)
	defer stopNew()
	if r.currentStartLate {
		r.startAndCheck(absent, wiped, olderCopy, newerCopy)
	}
	// This also restarts the nodes that have exited, as a supervisor would.
	r.startAndCheck(absent, wiped, olderCopy, newerCopy, restarted, untouched)
}

// each calls do for every node that has one of the fates.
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
			r.waitUntil(nodeName(i)+" stops", func() bool { return r.machines[i].running() == nil })
		}
	}
	// Wait until all goroutines are blocked, so that no node writes during the copying.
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

	// Make the copies out of date: the nodes apply more grants, and their peers learn of that progress. A key named
	// after the fate serves as a marker that each node has caught up.
	r.each(r.Start, f)
	r.awaitGrant("old")
	epoch := r.acquireUntilGranted(r.awaitLeader(), string(f), "operator", time.Second).Record.Epoch
	for _, i := range nodes {
		r.awaitEpoch(i, string(f), epoch)
	}
	time.Sleep(evidenceTime)
}

// replaceDisks empties the directories of the wiped nodes, and gives the rolled-back nodes their copies.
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

// initSecondCluster makes the wiped nodes a cluster of their own, under their old names and addresses. A node refuses
// init once a member of an existing cluster has dialed it, so the links from the running members are cut meanwhile.
func (r *operatorRun) initSecondCluster() {
	var peers []node.Peer
	var endpoints []string
	for _, i := range r.nodes(wiped) {
		peers = append(peers, node.Peer{ID: nodeName(i), Addr: peerAddr(i)})
		endpoints = append(endpoints, apiAddr(i))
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
	r.awaitLeaderOtherThan(r.nodes(untouched)...)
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
	case r.undetected:
		// An earlier rollback went undetected, so the logs have diverged. All that is still guaranteed is that the
		// exposed nodes exit.
		time.Sleep(evidenceTime)
	case want == undetectable:
		r.undetected = true
		r.awaitGrant("new") // it must really serve, or the test would excuse violations needlessly
	case want == serves:
		r.awaitGrant("new")
		r.awaitGrant("old")
	case want == rejects:
		time.Sleep(rejectionTime)
		if r.ledger.count("new") > 0 {
			r.reportViolation("rejection", "a lease was granted without an intact quorum")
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

// checkNode checks that node i has exited as rolled back exactly if it is exposed, and that a wiped node has
// not rejoined the cluster.
func (r *operatorRun) checkNode(i int, exposed bool) {
	var last history.NodeEvent // the latest event of the node, such as its start or its exit
	for _, e := range r.options.Recorder.Run().Events {
		if e.Node == nodeName(i) && e.What != eventDiverged { // diverging logs are expected after these mistakes
			last = e
		}
	}
	rolledBack := strings.HasPrefix(last.Detail, exitText(node.ExitRolledBack))
	unexpectedExit := last.What == eventExited && !exposed && !r.undetected
	switch {
	case exposed != rolledBack || unexpectedExit:
		r.reportViolation("exits", "%s (%s) must exit: %t, but has %s %s",
			last.Node, r.fates[i], exposed, last.What, last.Detail)
	case r.fates[i] == wiped && !r.secondCluster && r.machines[i].backend() != nil:
		r.reportViolation("rejection", "%s has entered a cluster with an empty directory", last.Node)
	}
}

// ledger checks each lease that a holder receives against all earlier ones.
type ledger struct {
	mu         sync.Mutex
	leases     []*holder.Lease
	violations []string
}

func (g *ledger) add(l *holder.Lease) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, earlier := range g.leases {
		if earlier.Key() != l.Key() {
			continue
		}
		epochReused := l.Epoch() == earlier.Epoch() && l.Owner() != earlier.Owner()
		epochDecreased := l.Epoch() < earlier.Epoch()
		var problem string
		switch {
		case l.Held() && earlier.Held():
			problem = "still holds"
		case epochReused, epochDecreased && l.Held():
			problem = "already had"
		default:
			continue
		}
		g.violations = append(g.violations, fmt.Sprintf("%s received epoch %d of %q, but %s %s epoch %d",
			l.Owner(), l.Epoch(), l.Key(), earlier.Owner(), problem, earlier.Epoch()))
	}
	g.leases = append(g.leases, l)
}

// count returns how many leases owner has received.
func (g *ledger) count(owner string) (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.leases {
		if l.Owner() == owner {
			n++
		}
	}
	return n
}

// compete runs a holder until stop is called. It takes turns with the others on one key, and keeps
// another for as long as it can.
func (r *operatorRun) compete(owner, clusterID string) (stop func()) {
	const turn = 500 * time.Millisecond
	c, err := client.Dial(r.Endpoints(), client.WithDialer(r.dialFrom(plainClientHost)), client.WithClusterID(clusterID))
	require.NoError(r.t, err)
	h, err := holder.New(c, holder.Config{Owner: owner, TTL: 6 * time.Second, Clock: newClock(0)})
	if err != nil {
		r.t.Fatal(errors.Join(err, c.Close()))
	}
	pause := func(ctx context.Context, d time.Duration) {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for key, hold := range map[string]time.Duration{"turns": turn, "kept": time.Hour} {
		wg.Go(func() {
			for ; ctx.Err() == nil; pause(ctx, turn) {
				_ = h.Run(ctx, key, func(ctx context.Context, l *holder.Lease) error { // retried after any error
					r.ledger.add(l)
					pause(ctx, hold)
					return nil
				})
			}
		})
	}
	return func() {
		cancel()
		h.Close()
		wg.Wait()
		_ = c.Close()
	}
}

// awaitGrant waits until owner receives another lease.
func (r *operatorRun) awaitGrant(owner string) {
	r.t.Helper()
	before := r.ledger.count(owner)
	r.waitUntil("a grant to the "+owner+" holder", func() bool { return r.ledger.count(owner) > before })
}
