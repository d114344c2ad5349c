package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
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

// forceTakeover disables an owner until another instance uses any of its keys, and then observes
// both. It reports whether the owner released that key instead of losing it.
func (t *chaosRun) forceTakeover(ctx context.Context, kind nemesis.Kind) (released bool, err error) {
	keys, remaining := t.findVictim(ctx)
	if len(keys) == 0 {
		return false, noTakeoverError(fmt.Sprintf("no instance reported a valid lease within %v (--recovery)", t.recovery))
	}
	owner := keys[0]
	fault := history.Fault{Kind: string(kind), Targets: []string{owner.Holder}, From: t.now()}
	fmt.Fprintf(t.out, "%s %s: waiting for a takeover\n", kind, owner.Holder)
	heal, err := t.ps.disable(owner.Holder, kind)
	if err != nil {
		return false, err
	}
	limit := (takeoverTTLs*remaining + t.recovery).Round(time.Second)
	replaced := poll(ctx, limit, func() bool {
		i := slices.IndexFunc(keys, func(o workload.Owner) bool { return t.ledger.Owner(o.Key).Holder != o.Holder })
		if i >= 0 {
			owner = keys[i]
		}
		return i >= 0
	})
	fault.Detail = fmt.Sprintf("%s, epoch %d", owner.Key, owner.Epoch)
	err = heal()
	poll(ctx, startTimeout, t.ps.started)
	fault.Until = t.now()
	t.counters.AddFault(fault)
	if err != nil {
		return false, err
	}
	if !replaced {
		return false, noTakeoverError(fmt.Sprintf(
			"no instance took %q or any other key from %s within %v: others must keep trying to acquire them", owner.Key, owner.Holder, limit))
	}
	before := t.ledger.Owner(owner.Key).Rounds
	poll(ctx, observeTime+t.recovery, func() bool {
		rounds := t.ledger.Owner(owner.Key).Rounds
		return t.now() >= fault.Until+observeTime && (rounds == 0 || rounds >= before+observeRounds)
	})
	return t.ledger.Released(owner.Grant), nil
}

// findVictim waits for an instance with leases that the cluster confirms. It returns them, and the
// longest time left on any lease.
func (t *chaosRun) findVictim(ctx context.Context) (keys []workload.Owner, remaining time.Duration) {
	find := func() bool {
		ctx, cancel := context.WithTimeout(ctx, t.recovery)
		defer cancel()
		valid := slices.DeleteFunc(t.ledger.Owners(), func(o workload.Owner) bool {
			result, err := t.direct[0].Store.Get(ctx, lease.GetRequest{Key: o.Key})
			remaining = max(remaining, result.Remaining)
			return err != nil || result.Record.Epoch != o.Epoch || result.Remaining <= 0
		})
		// In a second pass, because reading many keys takes a while.
		keys = workload.Victim(slices.DeleteFunc(valid, func(o workload.Owner) bool { return t.ledger.Released(o.Grant) }))
		return len(keys) > 0
	}
	// Earlier faults may have left a grant that no instance knows of, and that must expire first.
	if !poll(ctx, t.recovery, find) && remaining > 0 {
		poll(ctx, remaining+t.recovery, find)
	}
	return keys, remaining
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
