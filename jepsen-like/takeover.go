package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/service"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// This file injects the owner faults. Each pauses, partitions, terminates or kills the instance that owns a
// key, waits until another instance takes over, and then lets the former owner run again, to see whether it
// still writes.
//
// A user can supply two kinds of program:
//
//   - A service, which the harness tests from outside. Package service injects its owner faults.
//   - A workload, whose instances report their leases and writes. t.ledger collects those reports, and so knows who
//     owns a key. The owner faults of a workload are in this file.
//
// t.recovery is the value of --recovery, the extra time that a takeover may take.

const (
	// After a takeover, the former owner is observed for at least observeTime. A slow application needs longer,
	// so its successor must also have made observeRounds rounds of writes. Writes in quick succession are one
	// round.
	observeTime   = 2 * time.Second
	observeRounds = 12
	// pauseAttempts limits how often retryTakeover pauses an owner.
	pauseAttempts = 5
	// takeoverTTLs is how many lease durations a takeover may take. The owner's lease must expire first. So
	// must the next one, if the response that granted it was lost.
	takeoverTTLs = 4
	pollInterval = 50 * time.Millisecond
)

// noTakeoverError means that an owner fault did not lead to a new owner. It contains advice.
type noTakeoverError string

func (e noTakeoverError) Error() string { return string(e) }

// injectFaults runs the whole schedule: first the faults of the cluster, and then, with a healthy cluster, the
// owner faults. It calls inject for one of those at a time, until the time is over.
func (t *chaosRun) injectFaults(ctx context.Context, sys system, inject func(context.Context, nemesis.Kind) error) error {
	t.workloadStarted = true
	until := t.now() + t.schedule.Time
	kinds := t.schedule.Takeovers
	if err := t.runClusterFaults(ctx, sys); err != nil {
		return err
	}
	if len(kinds) == 0 {
		return nil
	}

	// Every kind runs at least once, even if the time is over.
	for n := 0; n < len(kinds) || t.now() < until; n++ {
		kind := kinds[n%len(kinds)]
		t.printProgress(until, string(kind))
		if err := inject(ctx, kind); err != nil {
			return t.recordIfInconclusive(ctx, fmt.Errorf("%s: %w", kind, err))
		}
	}
	return nil
}

// recordIfInconclusive returns err only if it is a failure of the harness.
// A missing takeover or an interrupt is recorded instead, which makes the run inconclusive.
func (t *chaosRun) recordIfInconclusive(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	_, noTakeover := errors.AsType[noTakeoverError](err)
	inconclusive := noTakeover || errors.Is(err, service.ErrNotServed) || ctx.Err() != nil
	if !inconclusive {
		return err
	}

	at := t.now()
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	t.recorder.AddEvent(history.NodeEvent{Node: "workload", What: history.NoTakeover, At: at, Detail: err.Error()})
	return nil
}

// testService runs the user's service under the faults.
func (t *chaosRun) testService(ctx context.Context, sys system) error {
	s, err := service.Start(ctx, service.Config{
		API:       t.api,
		Command:   t.command,
		DataStore: t.store,
		KeyCount:  t.serviceKeys,
		Pause:     t.servicePause,
		Dir:       t.dir,
		BinaryDir: filepath.Dir(t.binary),
		OwnPrefix: keyPrefix,
		Seed:      t.seed,
		Recovery:  t.recovery,
		Patience:  maxEvidenceWait,
		Cluster:   sys.Cluster,
		Store:     sys.client,
		Recorder:  t.recorder,
		Now:       t.now,
	})
	if err == nil {
		injectErr := t.injectFaults(ctx, sys, s.Inject)
		finishErr := s.Finish(ctx)
		if finishErr != nil {
			finishErr = t.recordIfInconclusive(ctx, fmt.Errorf("after all faults had ended: %w", finishErr))
		}
		err = errors.Join(injectErr, finishErr)
	}
	return errors.Join(err, s.Close())
}

// retryTakeover injects an owner fault into the user's workload. A pause is meant to make the owner lose its
// lease. If the owner was just releasing it anyway, the pause has tested nothing, so it is repeated.
func (t *chaosRun) retryTakeover(ctx context.Context, kind nemesis.Kind) error {
	for range pauseAttempts {
		released, err := t.forceTakeover(ctx, kind)
		if err != nil {
			return err
		}
		pauseTestedNothing := released && kind == nemesis.PauseOwner
		if !pauseTestedNothing {
			return nil
		}
	}
	return nil
}

// forceTakeover disables an owner until another instance uses its key, and then observes
// both. It reports whether the owner released that key instead of losing it.
func (t *chaosRun) forceTakeover(ctx context.Context, kind nemesis.Kind) (released bool, err error) {
	owner, estimatedTTL, ok := t.findVictim(ctx)
	if !ok {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance reported the epoch of a valid lease on %q within %v", owner.Key, t.evidenceTimeout()))
	}
	fault := history.Fault{Kind: string(kind), Targets: []string{owner.Holder}, From: t.now()}
	heal, err := t.processes.disable(owner.Holder, kind)
	if err != nil {
		return false, err
	}

	limit := (takeoverTTLs*estimatedTTL + t.recovery).Round(time.Second)
	takenOver := poll(ctx, limit, func() bool {
		t.processes.restartExited()
		return t.ledger.Owner(owner.Key).Holder != owner.Holder
	})
	if takenOver && kind == nemesis.PartitionOwner {
		// A leader that stops only when the cluster tells it to would pass if the partition ended now.
		t.observeAfterTakeover(ctx, owner.Key)
		t.awaitSilence(ctx, owner.Key, max(t.recovery, estimatedTTL))
	}
	fault.Detail = fmt.Sprintf("%s, epoch %d", owner.Key, owner.Epoch)
	err = heal()
	fault.Until = t.now()
	t.recorder.AddFault(fault)
	if err != nil {
		return false, err
	}

	if !takenOver {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance but %s reported an epoch of %q above %d within %v (see --recovery); "+
				"the others must wait for the key, and report once they have it",
			owner.Holder, owner.Key, owner.Epoch, limit))
	}

	t.observeAfterTakeover(ctx, owner.Key)
	return t.ledger.Released(owner.Grant), nil
}

// observeAfterTakeover lets the former and the new owner of key run. The checkers later judge what the former owner has
// written.
func (t *chaosRun) observeAfterTakeover(ctx context.Context, key string) {
	began := t.now()
	roundsBefore := t.ledger.Owner(key).Rounds
	poll(ctx, observeTime+t.evidenceTimeout(), func() bool {
		rounds := t.ledger.Owner(key).Rounds
		reportsNoWrites := rounds == 0
		enoughRounds := reportsNoWrites || rounds >= roundsBefore+observeRounds
		return t.now() >= began+observeTime && enoughRounds
	})
}

// awaitSilence waits until the former owners of key have not written for that long, or have written often enough to
// fail. One that waits for a renewal to time out before each write is far slower than its successor.
func (t *chaosRun) awaitSilence(ctx context.Context, key string, silence time.Duration) {
	for range observeRounds {
		before := t.ledger.Owner(key).LateWrites
		wrote := poll(ctx, silence, func() bool { return t.ledger.Owner(key).LateWrites > before })
		if !wrote {
			return
		}
	}
}

// findVictim waits for an instance that reports a lease which the cluster confirms. estimatedTTL is the most time
// that it has seen left on a lease.
func (t *chaosRun) findVictim(ctx context.Context) (owner workload.Owner, estimatedTTL time.Duration, ok bool) {
	timeout := t.evidenceTimeout()
	// find makes one attempt, and updates the results owner and estimatedTTL.
	find := func() bool {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		t.processes.restartExited()
		owner = t.ledger.Victim(workloadKey)
		result, err := t.nodeClients[0].Store.Get(ctx, lease.GetRequest{Key: owner.Key})
		estimatedTTL = max(estimatedTTL, result.Remaining)
		confirmed := err == nil && result.Record.Epoch == owner.Epoch && result.Remaining > 0
		return confirmed && !t.ledger.Released(owner.Grant)
	}

	ok = poll(ctx, timeout, find)
	if !ok && estimatedTTL > 0 {
		// Earlier faults may have left a grant that no instance knows of, and that must expire first.
		ok = poll(ctx, estimatedTTL+timeout, find)
	}
	return owner, estimatedTTL, ok
}

// poll reports whether done returned true before the timeout and before ctx was done.
func poll(ctx context.Context, timeout time.Duration, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for ctx.Err() == nil {
		if done() {
			return true
		}
		select {
		case <-ctx.Done():
		case <-time.After(pollInterval):
		}
	}
	return false
}
