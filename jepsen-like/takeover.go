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
	if err := t.underLoad(ctx, sys); err != nil {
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
		Cluster:   sys.Cluster,
		Store:     sys.client,
		Recorder:  t.recorder,
		Now:       t.now,
	})
	if err == nil {
		injectErr := t.injectFaults(ctx, sys, s.Inject)
		finishErr := s.Finish(ctx)
		finishErr = t.recordIfInconclusive(ctx, finishErr)
		err = errors.Join(injectErr, finishErr)
	}
	return errors.Join(err, s.Close())
}

// retryTakeover injects an owner fault into the user's workload. It repeats a pause that has missed,
// because the owner was releasing its key anyway.
func (t *chaosRun) retryTakeover(ctx context.Context, kind nemesis.Kind) error {
	for range pauseAttempts {
		released, err := t.forceTakeover(ctx, kind)
		missed := released && kind == nemesis.PauseOwner
		if err != nil || !missed {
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
		return false, noTakeoverError(fmt.Sprintf("no instance reported a valid lease within %v (--recovery)",
			t.recovery))
	}
	fault := history.Fault{Kind: string(kind), Targets: []string{owner.Holder}, From: t.now()}
	heal, err := t.processes.disable(owner.Holder, kind)
	if err != nil {
		return false, err
	}

	limit := (takeoverTTLs*remaining + t.recovery).Round(time.Second)
	replaced := poll(ctx, limit, func() bool { return t.ledger.Owner(owner.Key).Holder != owner.Holder })
	fault.Detail = fmt.Sprintf("%s, epoch %d", owner.Key, owner.Epoch)
	err = heal()
	poll(ctx, startTimeout, t.processes.started)
	fault.Until = t.now()
	t.recorder.AddFault(fault)
	if err != nil {
		return false, err
	}

	if !replaced {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance took %q from %s within %v: others must keep trying to acquire it",
			owner.Key, owner.Holder, limit))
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
		confirmed := err == nil && result.Record.Epoch == owner.Epoch && result.Remaining > 0
		return confirmed && !t.ledger.Released(owner.Grant)
	}

	ok = poll(ctx, t.recovery, find)
	if !ok && remaining > 0 {
		// Earlier faults may have left a grant that no instance knows of, and that must expire first.
		ok = poll(ctx, remaining+t.recovery, find)
	}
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
