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

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/lease"
)

var (
	faultDuration = flag.Duration("calm", 4*time.Second, "duration of each fault in TestMinorFaultsCauseNoElection")
	logStore      = flag.String("log-store", "", "log store, bolt or wal; empty mixes both")
)

// spinEnv makes the test binary run a busy loop.
const spinEnv = "CLUSTER_TEST_SPIN"

// spin runs until it is killed.
func spin() {
	for n := 0; ; n++ {
		_ = n
	}
}

// TestMinorFaultsCauseNoElection injects faults that resemble a leader crash. The leader must not
// change, and every write must succeed.
func TestMinorFaultsCauseNoElection(t *testing.T) {
	for name, fault := range map[string]transientFault{
		// The follower repeatedly loses its connections from the leader.
		"resets on the link of the leader and a follower": {3, func(s *fixture, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		"resets on one link of five nodes": {5, func(s *fixture, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		"resets on the link of two followers": {3, func(s *fixture, leader, follower int) func() {
			return s.link(3-leader-follower, follower, faults.LinkState{ResetEvery: 2 * time.Millisecond})
		}},
		// The follower loses contact with the leader, but the other follower does not.
		"a black hole between the leader and a follower": {3, func(s *fixture, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{Cut: true})
		}},
		"a slow link of the leader": {3, func(s *fixture, leader, follower int) func() {
			return s.link(leader, follower, faults.LinkState{Delay: 300 * time.Millisecond, Jitter: 200 * time.Millisecond})
		}},
		"a busy CPU": {3, func(s *fixture, _, _ int) func() { return s.saturateCPUs() }},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && fault.nodes == 5 {
				t.Skip("covered by the three-node case")
			}
			if testing.Short() && name == "a busy CPU" {
				t.Skip("it would starve the tests of other packages")
			}
			if name != "a busy CPU" { // that case saturates the machine
				t.Parallel()
			}
			elected := "not tried"
			for attempt := 1; attempt <= 3 && elected != ""; attempt++ {
				if elected = fault.try(t); elected != "" {
					t.Logf("attempt %d: %s", attempt, elected)
				}
			}
			if elected != "" {
				t.Errorf("every attempt caused an election: %s", elected)
			}
		})
	}
}

// transientFault is a fault that resembles a leader crash.
type transientFault struct {
	nodes int
	begin func(s *fixture, leader, follower int) (end func())
}

// try applies the fault and describes the election that followed, or returns "". On an overloaded
// machine, a healthy leader can be silent for long enough to be replaced.
func (fault transientFault) try(t *testing.T) (elected string) {
	t.Helper()
	s := start(t, func(_ *testing.T, c *cluster.Config) {
		c.Nodes, c.LogStores = fault.nodes, []string{"wal", "bolt"}
		if *logStore != "" {
			c.LogStores = []string{*logStore}
		}
	})
	leader := s.leader(-1)
	witness := s.client(s.Direct()[leader]) // a partitioned node knows no leader
	before := s.status(witness)
	w := s.startWrites(s.client(s.Direct()...))
	end := fault.begin(s, leader, (leader+1)%fault.nodes)
	pause(t, *faultDuration)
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
		t.Errorf("%d writes, first error %v, want some writes and no error", count, failed)
	}
	t.Logf("%d writes in %v, term %d", count, *faultDuration, before.Term)
	assert.NoError(t, s.Close())
	return elected
}

// pause waits for d or the end of the test.
func pause(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case <-time.After(d):
	case <-t.Context().Done():
	}
}

// link puts both directions between two nodes into a state.
func (s *fixture) link(a, b int, state faults.LinkState) (end func()) {
	set := func(state faults.LinkState) { s.SetLink(a, b, state); s.SetLink(b, a, state) }
	set(state)
	return func() { set(faults.LinkState{}) }
}

// saturateCPUs starts two busy processes per CPU.
func (s *fixture) saturateCPUs() (end func()) {
	var all []*exec.Cmd
	for range 2 * runtime.NumCPU() {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), spinEnv+"=1")
		require.NoError(s.t, cmd.Start())
		all = append(all, cmd)
	}
	var once sync.Once
	end = func() {
		once.Do(func() {
			for _, cmd := range all {
				_ = cmd.Process.Kill()
				_ = cmd.Wait()
			}
		})
	}
	s.t.Cleanup(end)
	return end
}

func (s *fixture) status(client *client.Client) client.Status {
	s.t.Helper()
	status, err := client.Status(s.ctx())
	require.NoError(s.t, err)
	return status
}

// writeLoad acquires keys concurrently until it is stopped.
type writeLoad struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu     sync.Mutex
	count  int
	failed error
}

func (s *fixture) startWrites(client *client.Client) *writeLoad {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &writeLoad{cancel: cancel}
	s.t.Cleanup(func() { _, _ = w.end() })
	for caller := range 16 {
		w.wg.Go(func() {
			pace := time.NewTicker(testsize.Pick(20*time.Millisecond, 200*time.Millisecond)) // leave CPU time for other tests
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

func (w *writeLoad) record(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
	if w.failed == nil {
		w.failed = err
	}
}

// end stops the callers, and returns the number of writes and the first error.
func (w *writeLoad) end() (int, error) {
	w.cancel()
	w.wg.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count, w.failed
}
