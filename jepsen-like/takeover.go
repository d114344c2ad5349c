package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

const (
	// After a takeover, the former owner is observed for observeTime, and until its successor has
	// made observeWrites writes, which adapts to the pace of the application.
	observeTime   = 2 * time.Second
	observeWrites = 12
	// pauseAttempts limits the pauses that miss, because the owner was just releasing.
	pauseAttempts = 5
	// takeoverTTLs allows for the owner's lease, and for a grant whose response was lost.
	takeoverTTLs = 4
	pollInterval = 50 * time.Millisecond
)

// noTakeoverError means that an owner fault did not lead to a new owner. It contains advice.
type noTakeoverError string

func (e noTakeoverError) Error() string { return string(e) }

// forceTakeovers injects the schedule's owner faults, one at a time, while the cluster is healthy.
func (t *chaosRun) forceTakeovers(ctx context.Context) error {
	for _, kind := range t.schedule.Takeovers {
		for range pauseAttempts {
			released, err := t.forceTakeover(ctx, kind)
			if _, ok := errors.AsType[noTakeoverError](err); ok {
				if ctx.Err() == nil {
					t.counters.AddEvent(history.NodeEvent{Node: "workload", What: history.NoTakeover, At: t.now(), Detail: fmt.Sprintf("%s: %v", kind, err)})
				}
				return nil
			}
			if err != nil {
				return err
			}
			if !released || kind != nemesis.PauseOwner {
				break
			}
		}
	}
	return nil
}

// forceTakeover disables an owner until another instance uses its key, and then observes both. It
// reports whether the owner released the key instead of losing it.
func (t *chaosRun) forceTakeover(ctx context.Context, kind nemesis.Kind) (released bool, err error) {
	owner, remaining, ok := t.findOwner(ctx)
	if !ok {
		return false, noTakeoverError(fmt.Sprintf("no instance reported a valid lease within %v (--recovery)", t.recovery))
	}
	fault := history.Fault{Kind: string(kind), Targets: []string{owner.Holder}, Detail: fmt.Sprintf("%s, epoch %d", owner.Key, owner.Epoch), From: t.now()}
	fmt.Fprintf(t.out, "%s %s (%s): waiting for a takeover\n", kind, owner.Holder, fault.Detail)
	heal, err := t.ps.disable(owner.Holder, kind)
	if err != nil {
		return false, err
	}
	limit := (takeoverTTLs*remaining + t.recovery).Round(time.Second)
	replaced := poll(ctx, limit, func() bool { return t.ledger.Owner(owner.Key).Holder != owner.Holder })
	err = heal()
	poll(ctx, startTimeout, t.ps.started)
	fault.Until = t.now()
	t.counters.AddFault(fault)
	if err != nil {
		return false, err
	}
	if !replaced {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance took %q from %s within %v: others must keep trying to acquire it", owner.Key, owner.Holder, limit))
	}
	before := t.ledger.Owner(owner.Key).Writes
	poll(ctx, observeTime+t.recovery, func() bool {
		writes := t.ledger.Owner(owner.Key).Writes
		return t.now() >= fault.Until+observeTime && (writes == 0 || writes >= before+observeWrites)
	})
	return t.ledger.Released(owner.Grant), nil
}

// findOwner waits for an instance whose lease the cluster confirms, and returns the time left on it.
func (t *chaosRun) findOwner(ctx context.Context) (owner workload.Owner, remaining time.Duration, ok bool) {
	find := func() bool {
		if owner, ok = t.ledger.ActiveOwner(); !ok {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, t.recovery)
		defer cancel()
		result, err := t.direct[0].Store.Get(ctx, lease.GetRequest{Key: owner.Key})
		remaining = result.Remaining
		return err == nil && result.Record.Epoch == owner.Epoch && remaining > 0 && !t.ledger.Released(owner.Grant)
	}
	// Earlier faults may have left a grant that no instance knows of, and that must expire first.
	found := poll(ctx, t.recovery, find) || remaining > 0 && poll(ctx, remaining+t.recovery, find)
	return owner, remaining, found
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
