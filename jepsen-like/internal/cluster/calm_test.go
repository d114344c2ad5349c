package cluster_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/lease"
)

var (
	calmTime  = flag.Duration("calm", 4*time.Second, "how long each trouble lasts in which nothing may happen")
	calmStore = flag.String("log-store", "", "how nodes keep their logs, bolt or wal; empty for some in each way")
)

// spinEnv has this test program do nothing but use up a CPU.
const spinEnv = "CLUSTER_TEST_SPIN"

// spin runs until it is killed.
func spin() {
	for n := 0; ; n++ {
		_ = n
	}
}

// TestMinorFaultsCauseNoElection does to a cluster what looks a little like the end of
// its leader's process: no other may be elected, and every write has to succeed.
func TestMinorFaultsCauseNoElection(t *testing.T) {
	for name, fault := range map[string]transientFault{
		// The follower finds its connections from the leader gone, again and again.
		"resets on the link of the leader and a follower": {3, func(s *scene, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		"resets on one link of five nodes": {5, func(s *scene, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		"resets on the link of two followers": {3, func(s *scene, leader, follower int) func() {
			return s.link(3-leader-follower, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		// The follower hears nothing, and would be elected if it were asked in vain only.
		"a black hole between the leader and a follower": {3, func(s *scene, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{Cut: true})
		}},
		"a slow link of the leader": {3, func(s *scene, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{Delay: 300 * time.Millisecond, Jitter: 200 * time.Millisecond})
		}},
		"a busy CPU": {3, func(s *scene, _, _ int) func() { return s.busy() }},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && fault.nodes == 5 {
				t.Skip("three nodes do the same")
			}
			if testing.Short() && name == "a busy CPU" {
				t.Skip("it would starve the tests of other packages, which are load enough for the other troubles")
			}
			if name != "a busy CPU" { // which is all that one machine can take
				t.Parallel()
			}
			elected := "not tried"
			for try := 1; try <= 3 && elected != ""; try++ {
				if elected = fault.try(t); elected != "" {
					t.Logf("try %d: %s", try, elected)
				}
			}
			if elected != "" {
				t.Errorf("each time %s", elected)
			}
		})
	}
}

// transientFault is what looks a little like the end of a leader's process.
type transientFault struct {
	nodes int
	begin func(s *scene, leader, follower int) (end func())
}

// try applies the fault and describes the election that followed, or returns "". On an overloaded
// machine, a healthy leader can be silent for long enough to be replaced.
func (fault transientFault) try(t *testing.T) (elected string) {
	t.Helper()
	s := start(t, func(_ *testing.T, c *cluster.Config) {
		c.Nodes, c.LogStores = fault.nodes, []string{"wal", "bolt"}
		if *calmStore != "" {
			c.LogStores = []string{*calmStore}
		}
	})
	leader := s.leader(-1)
	witness := s.client(s.Direct()[leader]) // a node that is cut off knows no leader
	before := s.status(witness)
	w := s.write(s.client(s.Direct()...))
	end := fault.begin(s, leader, (leader+1)%fault.nodes)
	pause(t, *calmTime)
	during := s.status(witness)
	end()
	count, failed := w.end()
	s.ready()
	for _, after := range []client.Status{during, s.status(witness)} {
		if after.Term != before.Term || after.Leader != before.Leader {
			elected = fmt.Sprintf("%q led in term %d, then %q led in term %d", before.Leader, before.Term, after.Leader, after.Term)
		}
	}
	if count == 0 || failed != nil && elected == "" {
		t.Errorf("of %d writes one failed: %v", count, failed)
	}
	t.Logf("%d writes in %v, term %d", count, *calmTime, before.Term)
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	return elected
}

// pause lets a fault last.
func pause(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case <-time.After(d):
	case <-t.Context().Done():
	}
}

// link puts both directions between two nodes into a state.
func (s *scene) link(a, b int, state faults.LinkState) (end func()) {
	set := func(state faults.LinkState) { s.SetLink(a, b, state); s.SetLink(b, a, state) }
	set(state)
	return func() { set(faults.LinkState{}) }
}

// busy has processes that do nothing use up twice as many CPUs as there are.
func (s *scene) busy() (end func()) {
	var all []*exec.Cmd
	for range 2 * runtime.NumCPU() {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), spinEnv+"=1")
		s.do(cmd.Start())
		all = append(all, cmd)
	}
	var once sync.Once
	end = func() {
		once.Do(func() {
			for _, cmd := range all {
				_ = cmd.Process.Kill() // it runs until then
				_ = cmd.Wait()
			}
		})
	}
	s.t.Cleanup(end)
	return end
}

func (s *scene) status(client *client.Client) client.Status {
	s.t.Helper()
	status, err := client.Status(s.within())
	if err != nil {
		s.t.Fatal(err)
	}
	return status
}

// writing is callers that write until they are stopped.
type writing struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu     sync.Mutex
	count  int
	failed error
}

func (s *scene) write(client *client.Client) *writing {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &writing{cancel: cancel}
	s.t.Cleanup(func() { _, _ = w.end() })
	for caller := range 16 {
		w.wg.Go(func() {
			pace := time.NewTicker(testsize.Pick(20*time.Millisecond, 200*time.Millisecond)) // other tests have a machine, too
			defer pace.Stop()
			for n := 0; ctx.Err() == nil; n++ {
				<-pace.C
				_, err := client.Acquire(context.WithoutCancel(ctx), lease.AcquireRequest{Key: fmt.Sprintf("%d/%d", caller, n), Owner: "o", TTL: time.Hour})
				w.record(err)
			}
		})
	}
	return w
}

func (w *writing) record(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
	if w.failed == nil {
		w.failed = err
	}
}

// end stops the callers, and returns how many writes there were and why one has failed.
func (w *writing) end() (int, error) {
	w.cancel()
	w.wg.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count, w.failed
}
