package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// This file has the part of a run in which the cluster suffers faults, such as crashes and partitions. "Owner
// faults", which disable the holder of a key instead, are in takeover.go.

// runClusterFaults injects the scheduled faults, other than owner faults, while background tasks keep the
// cluster busy.
func (t *chaosRun) runClusterFaults(ctx context.Context, sys system) error {
	// After an interrupt, the tasks continue until this function returns.
	loadCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer stop()

	tasks.Go(func() {
		workload.Clients(loadCtx, workload.ClientOptions{
			Seed:      t.seed,
			Clients:   t.clients,
			Keys:      t.keys,
			Prefix:    keyPrefix,
			Endpoints: t.nodeClients,
			Now:       t.now,
			Pause:     t.pause,
			Rotate:    20 * time.Second, // switch to new keys, so that each key's history stays short
			Sink:      t.recorder,
		})
	})

	// Evict the built-in holders and retire their keys. A user's workload is spared that.
	if !t.hasWorkload() && t.holders > 0 {
		tasks.Go(func() {
			workload.Administer(loadCtx, workload.AdministerOptions{
				Seed:      t.seed,
				Keys:      heldKeys(),
				Endpoints: t.nodeClients,
				Now:       t.now,
				Sink:      t.recorder,
			})
		})
	}

	// A schedule can begin with faults that only slow the cluster. The canary checks that they cost no lease.
	tasks.Go(func() {
		workload.Canary(loadCtx, workload.CanaryOptions{
			Dial:   func() (*client.Client, error) { return client.Dial(sys.Endpoints()) },
			Prefix: keyPrefix + "canary/",
			TTL:    workload.CanaryTTL,
			Length: t.schedule.SlowUntil(),
			Now:    t.now,
			Sink:   t.recorder,
		})
	})
	tasks.Go(func() { t.watchDigests(loadCtx, sys.Endpoints()) })
	tasks.Go(func() { sys.operator.Run(loadCtx) }) // restores the members that faults remove

	until := t.now() + t.schedule.Time
	err := nemesis.Run(ctx, t.schedule, target{sys, t.processes}, nemesis.Hooks{
		Now: t.now,
		Healed: func(uncanceled context.Context, healed time.Duration) {
			t.measureRecovery(uncanceled, healed)
			t.processes.restartExited()
			if t.testsSnapshots() {
				// n1 has the longest interval between snapshots. If it is stuck, transferSnapshots reports that.
				_ = t.padLog(ctx, sys, sys.Names()[0])
			}
		},
		Fault: func(f history.Fault) {
			t.recorder.AddFault(f)
			t.printProgress(until, f.Kind+" "+strings.Join(f.Targets, ","))
		},
	})
	if err != nil {
		return err
	}
	if t.testsSnapshots() {
		t.transferSnapshots(ctx, sys)
	}
	poll(ctx, t.evidenceTimeout(), t.hasEvidence)
	return nil
}

func (t *chaosRun) printProgress(until time.Duration, fault string) {
	fmt.Fprintf(t.out, "%v left · %s\n", max(0, until-t.now()).Round(time.Second), fault)
}

// maxEvidenceWait limits each wait for something that the checkers need, such as a snapshot. Unlike --recovery, it is
// no guarantee under test, so it leaves room for a slow machine.
const maxEvidenceWait = 2 * time.Minute

// evidenceTimeout is maxEvidenceWait, unless the evidence may never come, and the run cannot pass anyway.
func (t *chaosRun) evidenceTimeout() time.Duration {
	_, timedOut := slowest(t.recorder.Run().Recoveries)
	if t.broken != "" || timedOut > 0 {
		return brokenTimeout
	}
	return maxEvidenceWait
}

// hasEvidence reports whether the run has a stale read, enough renewals and releases, and writes by two owners of a
// key, as far as its flags allow them. Without those, some checks are inconclusive, so a short run on a slow machine
// waits for them.
func (t *chaosRun) hasEvidence() bool {
	run := t.recorder.Run()
	hasStaleRead := slices.ContainsFunc(run.Ops, func(op history.Op) bool {
		return op.Kind == history.GetStale && op.Outcome == history.OK
	})
	if t.clients > 0 && !hasStaleRead {
		return false
	}
	if t.testsLoad() && !check.HasLoad(run) {
		return false
	}
	builtInHoldersContend := t.holders >= 2 && !t.hasWorkload()
	return !builtInHoldersContend || writerChanged(run.Writes)
}

// testsLoad reports whether the clients must renew and release enough. In a test of a user's program, they are only
// background load.
func (c *runConfig) testsLoad() bool { return c.clients > 0 && !c.hasApplication() }

// writerChanged reports whether the resource has accepted writes to one key from two holders.
func writerChanged(writes []history.Write) bool {
	lastWriter := map[string]string{}
	for _, w := range writes {
		if !w.Accepted {
			continue
		}
		if last := lastWriter[w.Key]; last != "" && last != w.Holder {
			return true
		}
		lastWriter[w.Key] = w.Holder
	}
	return false
}

// measureRecovery records how soon each node serves again. It is called whenever all faults have been healed.
func (t *chaosRun) measureRecovery(ctx context.Context, healed time.Duration) {
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: t.nodeClients,
		Prefix:    fmt.Sprintf("%sprobe/%d/", keyPrefix, healed),
		Now:       t.now,
		Healed:    healed,
		Timeout:   t.recovery,
		Sink:      t.recorder,
	})
}
