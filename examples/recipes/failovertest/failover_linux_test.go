package failovertest

import (
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// A recipe is installed on a network, and ready to run.
type recipe struct {
	// leader and standby are the scripts of the first host and the second.
	leader, standby string
	// action matches an action in the journal. Its group is the host.
	action string
	// ready reports whether the second host stands by, and the fault can begin.
	ready func() bool
	// tookOver runs once the second host has acted, and finish once the first has exited. Both are optional.
	tookOver, finish func()
}

type fault struct {
	// begin returns what to do once the second host has acted.
	begin func(n *network, leader *exec.Cmd) (end func())
	// lateActions is how often the first host may act after that.
	lateActions int
}

func partition(n *network, _ *exec.Cmd) func() {
	n.partition(first)
	return func() {}
}

func pause(n *network, _ *exec.Cmd) func() {
	n.signalAll(first, syscall.SIGSTOP)
	return func() { n.signalAll(first, syscall.SIGCONT) }
}

func terminate(n *network, leader *exec.Cmd) func() {
	must(n.T, leader.Process.Signal(syscall.SIGTERM))
	return func() {}
}

func TestFormerLeaderStopsBeforeTheNextStarts(t *testing.T) {
	t.Parallel()
	bin := install(t)
	recipes := map[string]func(*network) recipe{"celery": celery, "address": address, "controller": controller, "http": httpLock}
	faults := map[string]fault{"partition": {begin: partition}, "pause": {begin: pause, lateActions: 1}, "sigterm": {begin: terminate}}
	for recipeName, setUp := range recipes {
		for faultName, f := range faults {
			t.Run(recipeName+"/"+faultName, func(t *testing.T) {
				isolate(t, bin, func(n *network) {
					r := setUp(n)
					if late := n.failOver(r, f, clusterIP); late > f.lateActions {
						n.Fatalf("the former leader acted %d times after the next", late)
					}
					if r.finish != nil {
						r.finish()
					}
				})
			})
		}
		t.Run(recipeName+"/control", func(t *testing.T) {
			isolate(t, bin, func(n *network) {
				n.startCluster(otherClusterIP)
				r := setUp(n)
				r.ready, r.tookOver = func() bool { return n.acted(r, second) }, nil
				if late := n.failOver(r, faults["partition"], otherClusterIP); late <= faults["pause"].lateActions {
					n.Fatalf("without a shared lease, the test saw only %d late actions", late)
				}
			})
		})
	}
}

// failOver injects a fault into the first host, and returns how often it acted after the second, which
// uses the cluster at standbyCluster.
func (n *network) failOver(r recipe, f fault, standbyCluster string) int {
	leader := n.start(first, clusterIP, "exec "+r.leader)
	n.await("the first host acts", func() bool { return n.acted(r, first) })
	n.start(second, standbyCluster, r.standby)
	n.await("the second host is ready", r.ready)

	end := f.begin(n, leader)
	n.await("the second host acts", func() bool { return n.acted(r, second) })
	if r.tookOver != nil {
		r.tookOver()
	}
	end()
	n.await("the first host's processes exit", func() bool { return len(n.processes(first)) == 0 })

	hosts := n.find(r.action)
	late := slices.DeleteFunc(hosts[slices.Index(hosts, string(second)):], func(h string) bool { return host(h) != first })
	n.Logf("late actions: %d", len(late))
	return len(late)
}

func (n *network) acted(r recipe, h host) bool { return slices.Contains(n.find(r.action), string(h)) }

func hasWaiter(key string) bool {
	return strings.Contains(get("http://"+clusterIP+":7201/v1/waiters?key="+key), `"owner"`)
}
