package nemesis_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// nemesis.Run injects the faults of a schedule into a cluster. Each step begins a fault At a time, For a duration. The
// steps are grouped in phases, and each phase ends by healing all faults and calling the Healed hook.
//
// These tests run schedules in simulated time against a fake cluster. newTarget(nodes, holders) creates it, and its log
// has each call with its time: "1s kill 0" means that node 0 was killed after one second. To "stop" a node is to pause
// it. Recorded faults name node 0 "n1".

func sinceNow() func() time.Duration {
	origin := time.Now()
	return func() time.Duration { return time.Since(origin) }
}

// onePhase returns a schedule with ten seconds of faults and five of recovery.
func onePhase(steps ...nemesis.Step) nemesis.Schedule {
	return nemesis.Schedule{
		Nodes: 5, Holders: 1, Time: 15 * time.Second, Steps: steps,
		Phases: []nemesis.Phase{{Heal: 10 * time.Second, Until: 15 * time.Second}},
	}
}

// Random schedules with all kinds of fault must inject each of their steps, and leave the cluster healed on time.
func TestRunInjectsAndHealsEveryFault(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			c := newTarget(3+int(seed%3), 2)
			c.leader = int(seed % 3)
			plan := nemesis.Plan(nemesis.Options{
				Seed:      seed,
				Nodes:     c.nodes,
				Holders:   2,
				Time:      time.Minute,
				Kinds:     allKinds(t),
				Intensity: 3,
			})
			var injected []history.Fault
			healed := 0
			now := sinceNow()
			err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{
				Now:   now,
				Fault: func(f history.Fault) { injected = append(injected, f) },
				Healed: func(context.Context, time.Duration) {
					c.checkHealed(t)
					healed++
				},
			})
			c.checkHealed(t)
			assert.NoError(t, err, "seed %d", seed)
			assert.Equal(t, len(plan.Phases), healed, "seed %d: healed phases", seed)
			assert.Len(t, injected, len(plan.Steps), "seed %d", seed)
			assert.GreaterOrEqual(t, now(), plan.Time, "seed %d", seed)
			assert.LessOrEqual(t, now(), plan.Time+time.Second, "seed %d", seed)
			for _, f := range injected {
				if f.Until < f.From || len(f.Targets) == 0 {
					t.Errorf("malformed fault %+v", f)
				}
			}
		})
	}
}

func TestPartitionsCutExpectedLinks(t *testing.T) {
	for _, c := range []struct {
		kind  nemesis.Kind
		nodes []int
		cut   string // from>to
	}{
		{nemesis.Isolate, []int{1}, "0>1 1>0 1>2 1>3 1>4 2>1 3>1 4>1"},
		{nemesis.LoseIncoming, []int{1}, "0>1 2>1 3>1 4>1"},
		{nemesis.LoseOutgoing, []int{1}, "1>0 1>2 1>3 1>4"},
		// Nodes 1 and 3 form one side, and the rest the other.
		{nemesis.Split, []int{1, 3}, "0>1 0>3 1>0 1>2 1>4 2>1 2>3 3>0 3>2 3>4 4>1 4>3"},
		// Only node 0 connects the side of 1 and 2 with that of 3 and 4.
		{nemesis.Bridge, []int{0, 1, 2, 3, 4}, "1>3 1>4 2>3 2>4 3>1 3>2 4>1 4>2"},
		// Node 1 loses its links with 0 and 3.
		{nemesis.Partial, []int{1, 0, 3}, "0>1 1>0 1>3 3>1"},
		// Each node reaches only its two neighbors.
		{nemesis.Ring, []int{0, 1, 2, 3, 4}, "0>2 0>3 1>3 1>4 2>0 2>4 3>0 3>1 4>1 4>2"},
	} {
		synctest.Test(t, func(t *testing.T) {
			target := newTarget(5, 1)
			var cut []string
			plan := onePhase(nemesis.Step{Kind: c.kind, For: time.Second, Nodes: c.nodes})
			err := nemesis.Run(t.Context(), plan, target, nemesis.Hooks{Now: sinceNow(), Active: func(active []history.Fault) {
				if len(active) == 0 {
					return
				}
				for link, state := range target.links {
					if state.Cut {
						cut = append(cut, fmt.Sprintf("%d>%d", link[0], link[1]))
					}
				}
			}})
			slices.Sort(cut)
			if got := strings.Join(cut, " "); err != nil || got != c.cut {
				t.Errorf("%s: Run() = %v; cuts\n%s, want\n%s", c.kind, err, got, c.cut)
			}
		})
	}
}

// The Prolong hook runs after the fault starts and again before it ends, so it adds two minutes to a fault of
// 1 s.
func TestProlongSuspendsTheSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lasted time.Duration
		plan := onePhase(nemesis.Step{Kind: nemesis.Isolate, At: time.Second, For: time.Second, Nodes: []int{0}})
		err := nemesis.Run(t.Context(), plan, newTarget(5, 1), nemesis.Hooks{
			Now:     sinceNow(),
			Prolong: func() { time.Sleep(time.Minute) },
			Fault:   func(f history.Fault) { lasted = f.Until - f.From },
		})
		if want := 2*time.Minute + time.Second; err != nil || lasted != want {
			t.Errorf("Run() = %v, and the fault lasted %v, want %v", err, lasted, want)
		}
	})
}

// Faults that overlap must add up, and the end of one must not undo another:
//
//   - Node 1 is killed from 1 s to 3 s, and again from 2 s to 2.5 s. It restarts only at 3 s, and is then paused,
//     because its pause lasts from 1.5 s to 4.5 s.
//   - The link from 0 to 4 has two delays, of 1 s and of 1 min.
//   - The link from 0 to 1 keeps its delay during and after a partition.
func TestOverlappingFaultsCombine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(
			nemesis.Step{
				Kind: nemesis.Latency,
				At:   0,
				For:  4 * time.Second,
				Link: faults.LinkState{Delay: time.Second},
			},
			nemesis.Step{
				Kind:  nemesis.Latency,
				At:    0,
				For:   500 * time.Millisecond,
				Nodes: []int{4},
				Link:  faults.LinkState{Delay: time.Minute},
			},
			nemesis.Step{Kind: nemesis.KillNode, At: time.Second, For: 2 * time.Second, Nodes: []int{1}},
			nemesis.Step{Kind: nemesis.Isolate, At: time.Second, For: time.Second, Nodes: []int{0}},
			nemesis.Step{Kind: nemesis.PauseNode, At: 1500 * time.Millisecond, For: 3 * time.Second, Nodes: []int{1}},
			nemesis.Step{
				Kind:  nemesis.KillMajority,
				At:    2 * time.Second,
				For:   500 * time.Millisecond,
				Nodes: []int{0, 1, 2},
			},
		)
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow()})
		c.checkHealed(t)
		var processes []string
		for _, line := range c.log {
			if !strings.Contains(line, "link") {
				processes = append(processes, line)
			}
		}
		want := []string{
			"1s kill 1",
			"2s kill 0",
			"2s kill 2",
			"2.5s start 0",
			"2.5s start 2",
			"3s start 1",
			"3s stop 1",
			"4.5s continue 1",
		}
		if err != nil || !slices.Equal(processes, want) {
			t.Errorf("Run() = %v; calls:\n%s\nwant:\n%s", err, strings.Join(processes, "\n"), strings.Join(want, "\n"))
		}
		assert.Contains(t, c.log,
			"0s link 0 4 {Cut:false Delay:1m1s Jitter:0s BytesPerSecond:0 ResetEvery:0s HalfOpen:false MTU:0}")
		assert.Contains(t, c.log,
			"1s link 0 1 {Cut:true Delay:1s Jitter:0s BytesPerSecond:0 ResetEvery:0s HalfOpen:false MTU:0}")
		assert.Contains(t, c.log,
			"2s link 0 1 {Cut:false Delay:1s Jitter:0s BytesPerSecond:0 ResetEvery:0s HalfOpen:false MTU:0}")
	})
}

// A node that is killed during a pause is paused again after its restart.
func TestPauseSurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(
			nemesis.Step{Kind: nemesis.PauseNode, For: 4 * time.Second, Nodes: []int{0}},
			nemesis.Step{Kind: nemesis.KillNode, At: time.Second, For: time.Second, Nodes: []int{0}},
		)
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow()})
		want := []string{"0s stop 0", "1s kill 0", "2s start 0", "2s stop 0", "4s continue 0"}
		if err != nil || !slices.Equal(c.log, want) {
			t.Errorf("Run() = %v; calls %v, want %v", err, c.log, want)
		}
	})
}

// There is no leader at the first step, which falls back to its node 4. Node 2 leads by the second step.
func TestLeaderIsResolvedWhenStepBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(
			nemesis.Step{Kind: nemesis.KillLeader, For: time.Second, Nodes: []int{4}, Leader: true},
			nemesis.Step{Kind: nemesis.Transfer, At: 2 * time.Second, For: time.Second, Nodes: []int{4}, Leader: true},
		)
		var injected []history.Fault
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow(), Fault: func(f history.Fault) {
			injected = append(injected, f)
			c.leader = 2
		}})
		assert.NoError(t, err)
		if assert.Len(t, injected, 2) {
			assert.Equal(t, "n5", injected[0].Targets[0])
			assert.Equal(t, "n3", injected[1].Targets[0])
		}
		assert.Subset(t, c.log, []string{"0s kill 4", "2s terminate 2", "3s start 2"})
	})
}

func TestPeriodicFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(nemesis.Step{
			Kind:  nemesis.Restarts,
			For:   3 * time.Second,
			Nodes: []int{0},
			Every: time.Second,
		})
		assert.NoError(t, nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow()}))
		if want := []string{"0s kill 0", "1s start 0", "2s kill 0", "3s start 0"}; !slices.Equal(c.log, want) {
			t.Errorf("calls %v, want %v", c.log, want)
		}
	})
}

func TestClockJumpIsAppliedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(
			nemesis.Step{
				Kind:  nemesis.ClockJump,
				For:   4 * time.Second,
				Nodes: []int{0},
				Clock: faults.ClockState{Jump: time.Second},
			},
			nemesis.Step{
				Kind:  nemesis.ClockFast,
				At:    time.Second,
				For:   time.Second,
				Nodes: []int{0},
				Clock: faults.ClockState{Rate: 0.1},
			},
		)
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow()})
		if err != nil || c.jumped != time.Second {
			t.Errorf("Run() = %v, and the clock jumped by %v, want 1s", err, c.jumped)
		}
	})
}

// A node that exits is restarted after its disk heals, even if it exits late.
func TestExitedNodesAreRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		plan := onePhase(
			nemesis.Step{Kind: nemesis.DiskFails, For: time.Second, Nodes: []int{3}, Disk: faults.DiskFailing},
			nemesis.Step{Kind: nemesis.KillSnapshot, For: 2 * time.Second, Nodes: []int{2}, Disk: faults.DiskDeadly},
		)
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow(), Healed: func(ctx context.Context, _ time.Duration) {
			c.mu.Lock()
			c.down[1] = true // a node exits during the recovery
			c.mu.Unlock()
		}})
		c.checkHealed(t)
		assert.NoError(t, err)
		assert.Subset(t, c.log, []string{"1s start 3", "2s start 2"})
		assert.NotContains(t, c.log, "0s kill 2")
	})
}

// Each of the two phases has 10 s of faults, and then a Healed hook that takes 20 s instead of the planned
// 5 s. No fault may start until the hook has returned.
func TestPhaseWaitsForRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(3, 0)
		plan := nemesis.Plan(nemesis.Options{Nodes: 3, Time: 30 * time.Second, Kinds: []nemesis.Kind{nemesis.KillNode}})
		busy := false
		now := sinceNow()
		err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{
			Now: now,
			Active: func(active []history.Fault) {
				if busy && len(active) > 0 {
					t.Errorf("active faults during recovery = %v, want none", active)
				}
			},
			Healed: func(ctx context.Context, healed time.Duration) {
				busy = true
				c.mu.Lock()
				c.down[1] = true // a node exits during the recovery
				c.mu.Unlock()
				time.Sleep(20 * time.Second)
				c.checkHealed(t) // the node was restarted meanwhile
				busy = false
			},
		})
		if err != nil || now() < 40*time.Second || now() > 61*time.Second {
			t.Errorf("Run() = %v after %v, want nil after 40s to 61s", err, now())
		}
	})
}

// Canceling a run in the middle of its faults must heal them promptly, and still call Healed with a usable context. A
// run that fails, because the cluster rejects a fault, must heal too.
func TestCancellationAndErrorsHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTarget(5, 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		plan := onePhase(
			nemesis.Step{Kind: nemesis.Isolate, For: 9 * time.Second, Nodes: []int{0}},
			nemesis.Step{Kind: nemesis.PauseHolder, For: 9 * time.Second},
			nemesis.Step{Kind: nemesis.KillAll, For: 9 * time.Second},
		)
		measured := false
		err := nemesis.Run(ctx, plan, c, nemesis.Hooks{Now: sinceNow(), Healed: func(ctx context.Context, _ time.Duration) {
			measured = ctx.Err() == nil
		}})
		if err != nil || !measured {
			t.Errorf("Run() = %v, recovery measured = %v, want nil and true", err, measured)
		}
		c.checkHealed(t)
		if since := time.Since(c.began); since > 2*time.Second {
			t.Errorf("Run() returned %v after cancellation, want at most 1s", since-time.Second)
		}

		c = newTarget(5, 1)
		c.reject = errRejected
		if err := nemesis.Run(t.Context(), plan, c, nemesis.Hooks{Now: sinceNow()}); !errors.Is(err, errRejected) {
			t.Errorf("Run() = %v, want errRejected", err)
		}
		c.checkHealed(t)
		if err := nemesis.Run(t.Context(), plan, newTarget(3, 1), nemesis.Hooks{Now: sinceNow()}); err == nil {
			t.Error("Run() accepted a five-node schedule for three nodes")
		}
	})
}
