package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// This file has the final checks of automatic retirement. A key's record stays after its lease has ended,
// until the leader "retires" the key by deleting the record. The leader does that in two cases:
//
//   - The number of keys nears the setting max-keys (retireOldest).
//   - A key has been free for the setting retire-after-ms (retireIdle).
//
// It never retires a key that has a "floor" (ForgottenAtEpoch > 0), because that record tells later owners
// which of the key's data is erased.

// idleTime is the value that retireIdle gives to retire-after-ms. After half of it, every lease of the load
// has expired.
const idleTime = time.Hour

// advanceClocks moves the cluster clock ahead by at least d. Call it only after the load has stopped, because leases
// then expire while their holders still rely on them.
//
// A jump of the nodes' clocks is lost if the leader changes before it has committed an entry, so it may need several.
func (r *runner) advanceClocks(d time.Duration) error {
	var target lease.Instant
	return eventually(func(ctx context.Context) error {
		if err := r.resetMaxKeys(ctx); err != nil { // commits the leader's time
			return err
		}
		read, err := r.client.Get(ctx, lease.GetRequest{Key: "clock"})
		if err != nil {
			return err
		}
		target = cmp.Or(target, read.Now.Add(d))
		if read.Now >= target {
			return nil
		}
		for _, m := range r.cluster.machines {
			m.clock.set(m.drift, d)
		}
		return fmt.Errorf("the cluster clock is at %d, want %d", read.Now, target)
	})
}

// resetMaxKeys stops the leader from retiring keys to make room.
func (r *runner) resetMaxKeys(ctx context.Context) error {
	_, err := r.client.ChangeSettings(ctx, map[string]uint64{"max-keys": fsm.DefaultSettings().MaxKeys})
	return err
}

// retireOldest lowers max-keys to the number of keys, and checks that the leader retires enough keys, and
// only old ones.
func (r *runner) retireOldest() error {
	if err := eventually(r.queuesEmpty); err != nil {
		return err
	}
	before, err := r.model.contents()
	if err != nil {
		return err
	}

	want, anyRetirable := expectRetirement(before.records)
	if !anyRetirable {
		return nil
	}

	if err := r.advanceClocks(idleTime / 2); err != nil { // all leases expire
		return err
	}
	if err := r.changeSettings(map[string]uint64{"max-keys": uint64(len(before.records))}); err != nil {
		return err
	}
	err = eventually(func(ctx context.Context) error {
		left, err := listAll(ctx, r.client, lease.ListRequest{})
		if err != nil {
			return err
		}
		return want.check(left)
	})
	resetErr := eventually(r.resetMaxKeys)
	return cmp.Or(err, resetErr)
}

// expectedRetirement is what the leader must do when the number of keys equals max-keys.
type expectedRetirement struct {
	before       []lease.Record
	maxRemaining int
	cutoff       lease.Instant // a key whose lease ends later must remain
}

// expectRetirement returns the expectation for these records, or false if none of them may be retired.
//
// Above 75% of max-keys, the leader retires the oldest keys, down to 65%. So of 100 keys without a floor, at most 75
// may remain, and only the 35 whose leases ended first may be retired.
func expectRetirement(before []lease.Record) (want expectedRetirement, anyRetirable bool) {
	retirable := slices.DeleteFunc(slices.Clone(before), hasFloor)
	if len(retirable) == 0 {
		return expectedRetirement{}, false
	}
	slices.SortFunc(retirable, func(a, b lease.Record) int { return cmp.Compare(a.LeaseUntil, b.LeaseUntil) })

	total := len(before)
	withFloor := total - len(retirable)
	maxRetired := min(total-total*65/100, len(retirable)) // 35% of all keys, rounded up
	return expectedRetirement{
		before:       before,
		maxRemaining: max(total*3/4, withFloor),
		cutoff:       retirable[maxRetired-1].LeaseUntil,
	}, true
}

func hasFloor(record lease.Record) bool { return record.ForgottenAtEpoch > 0 }

// check returns an error if too many keys are left, or if a wrong key was retired.
func (e expectedRetirement) check(left []lease.Record) error {
	if len(left) > e.maxRemaining {
		return fmt.Errorf("%d of %d keys remain at max-keys, want at most %d", len(left), len(e.before), e.maxRemaining)
	}
	for _, k := range e.before {
		kept := slices.ContainsFunc(left, func(l lease.Record) bool { return l.Key == k.Key })
		mustRemain := hasFloor(k) || k.LeaseUntil > e.cutoff
		if mustRemain && !kept {
			return fmt.Errorf("%+v was retired, want only keys without a floor that were free at %d", k, e.cutoff)
		}
	}
	return nil
}

// retireIdle moves all clocks past retire-after-ms, and acquires about a quarter of the keys while the leader
// retires the rest. Exactly the acquired keys and those with a floor must remain.
func (r *runner) retireIdle() error {
	before, err := r.model.contents()
	if err != nil {
		return err
	}
	if err := r.changeSettings(map[string]uint64{"retire-after-ms": uint64(idleTime.Milliseconds())}); err != nil {
		return err
	}

	if err := r.advanceClocks(2 * idleTime); err != nil {
		return err
	}
	random := newRandom(r.seed, "idle")
	var want []string
	for _, record := range before.records {
		used := random.IntN(4) == 0
		if used {
			time.Sleep(upTo(random, pollInterval))
			if err := r.acquireAfter(record); err != nil {
				return err
			}
		}
		if used || hasFloor(record) {
			want = append(want, record.Key)
		}
	}

	return eventually(func(ctx context.Context) error {
		records, err := listAll(ctx, r.client, lease.ListRequest{})
		if err != nil {
			return err
		}
		var got []string
		for _, record := range records {
			got = append(got, record.Key)
		}
		return firstDifference(got, want)
	})
}

// queuesEmpty returns an error if any key has a waiter, which is a client in the queue to acquire it. A
// waiter keeps its place for a while after its client has stopped, and the leader does not retire the key
// until then.
func (r *runner) queuesEmpty(ctx context.Context) error {
	records, err := listAll(ctx, r.client, lease.ListRequest{})
	if err != nil {
		return err
	}
	for _, record := range records {
		page, err := r.client.Waiters(ctx, lease.WaitersRequest{Key: record.Key})
		if err != nil {
			return err
		}
		if page.Total > 0 {
			return fmt.Errorf("%q has %d waiters without clients", record.Key, page.Total)
		}
	}
	return nil
}

// acquireAfter acquires old.Key, and checks that the epoch is above old.Epoch, even if the key was retired since.
func (r *runner) acquireAfter(old lease.Record) error {
	var grant lease.Result
	err := eventually(func(ctx context.Context) (err error) {
		grant, err = r.client.Acquire(ctx, lease.AcquireRequest{Key: old.Key, Owner: "successor", TTL: time.Second})
		return err
	})
	if err == nil && grant.Record.Epoch <= old.Epoch {
		return fmt.Errorf("%q was granted at epoch %d after epoch %d", old.Key, grant.Record.Epoch, old.Epoch)
	}
	return err
}
