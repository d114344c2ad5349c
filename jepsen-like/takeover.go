package main

import (
	"cmp"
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

const (
	// After a takeover, the former owner is observed for observeTime, and until its successor has
	// made observeRounds rounds of writes, which adapts to the pace of the application.
	observeTime   = 2 * time.Second
	observeRounds = 12
	// pauseAttempts limits the pauses that miss, because the owner was just releasing.
	pauseAttempts = 5
	// takeoverTTLs allows for the owner's lease, and for a grant whose response was lost.
	takeoverTTLs = 4
	pollInterval = 50 * time.Millisecond
)

// noTakeoverError means that an owner fault did not lead to a new owner. It contains advice.
type noTakeoverError string

func (e noTakeoverError) Error() string { return string(e) }

// injectFaults runs the schedule. It repeats the owner faults, one at a time, while the cluster is healthy.
func (t *chaosRun) injectFaults(ctx context.Context, sys system, inject func(context.Context, nemesis.Kind) error) error {
	t.loaded = true
	until := t.now() + t.schedule.Time
	kinds := t.schedule.Takeovers
	err := t.underLoad(ctx, sys)
	for n := 0; err == nil && len(kinds) > 0 && (n < len(kinds) || t.now() < until); n++ {
		kind := kinds[n%len(kinds)]
		t.printProgress(until, string(kind))
		if err := inject(ctx, kind); err != nil {
			return t.recordIfInconclusive(ctx, fmt.Errorf("%s: %w", kind, err))
		}
	}
	return err
}

// recordIfInconclusive returns err only if it is a failure of the harness.
func (t *chaosRun) recordIfInconclusive(ctx context.Context, err error) error {
	if _, late := errors.AsType[noTakeoverError](err); err == nil || !late && !errors.Is(err, service.ErrNotServed) && ctx.Err() == nil {
		return err
	}
	t.recorder.AddEvent(history.NodeEvent{Node: "workload", What: history.NoTakeover, At: t.now(), Detail: cmp.Or(context.Cause(ctx), err).Error()})
	return nil
}

func (t *chaosRun) testService(ctx context.Context, sys system) error {
	s, err := service.Start(ctx, service.Config{
		API: t.api, Command: t.command, DataStore: t.store, KeyCount: t.serviceKeys, Pause: t.servicePause,
		Dir: t.dir, BinaryDir: filepath.Dir(t.binary), OwnPrefix: keyPrefix, Seed: t.seed,
		Recovery: t.recovery, Cluster: sys.Cluster, Store: sys.client, Recorder: t.recorder, Now: t.now,
	})
	if err == nil {
		err = errors.Join(t.injectFaults(ctx, sys, s.Inject), t.recordIfInconclusive(ctx, s.Finish(ctx)))
	}
	return errors.Join(err, s.Close())
}

// retryTakeover repeats a pause that has missed.
func (t *chaosRun) retryTakeover(ctx context.Context, kind nemesis.Kind) error {
	for range pauseAttempts {
		if released, err := t.forceTakeover(ctx, kind); err != nil || !released || kind != nemesis.PauseOwner {
			return err
		}
	}
	return nil
}

// forceTakeover disables an owner until another instance uses its key, and then observes
// both. It reports whether the owner released that key instead of losing it.
func (t *chaosRun) forceTakeover(ctx context.Context, kind nemesis.Kind) (released bool, err error) {
	owner, remaining, ok := t.findVictim(ctx)
	if !ok {
		return false, noTakeoverError(fmt.Sprintf("no instance reported a valid lease within %v (--recovery)", t.recovery))
	}
	fault := history.Fault{Kind: string(kind), Targets: []string{owner.Holder}, From: t.now()}
	heal, err := t.ps.disable(owner.Holder, kind)
	if err != nil {
		return false, err
	}
	limit := (takeoverTTLs*remaining + t.recovery).Round(time.Second)
	replaced := poll(ctx, limit, func() bool { return t.ledger.Owner(owner.Key).Holder != owner.Holder })
	fault.Detail = fmt.Sprintf("%s, epoch %d", owner.Key, owner.Epoch)
	err = heal()
	poll(ctx, startTimeout, t.ps.started)
	fault.Until = t.now()
	t.recorder.AddFault(fault)
	if err != nil {
		return false, err
	}
	if !replaced {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance took %q from %s within %v: others must keep trying to acquire it", owner.Key, owner.Holder, limit))
	}
	before := t.ledger.Owner(owner.Key).Rounds
	poll(ctx, observeTime+t.recovery, func() bool {
		rounds := t.ledger.Owner(owner.Key).Rounds
		return t.now() >= fault.Until+observeTime && (rounds == 0 || rounds >= before+observeRounds)
	})
	return t.ledger.Released(owner.Grant), nil
}

// findVictim waits for an owner whose lease the cluster confirms, and returns the time left on it.
func (t *chaosRun) findVictim(ctx context.Context) (owner workload.Owner, remaining time.Duration, ok bool) {
	find := func() bool {
		ctx, cancel := context.WithTimeout(ctx, t.recovery)
		defer cancel()
		owner = t.ledger.Victim(workloadKey)
		result, err := t.direct[0].Store.Get(ctx, lease.GetRequest{Key: owner.Key})
		remaining = max(remaining, result.Remaining)
		return err == nil && result.Record.Epoch == owner.Epoch && result.Remaining > 0 && !t.ledger.Released(owner.Grant)
	}
	// Earlier faults may have left a grant that no instance knows of, and that must expire first.
	ok = poll(ctx, t.recovery, find) || remaining > 0 && poll(ctx, remaining+t.recovery, find)
	return owner, remaining, ok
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
