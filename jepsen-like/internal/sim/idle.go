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

// advanceClocks moves all nodes' clocks ahead. Call it only after the load has stopped, because leases then
// expire while their holders still rely on them.
func (r *runner) advanceClocks(d time.Duration) {
	for _, m := range r.cluster.machines {
		m.clock.set(m.drift, d)
	}
}

// resetMaxKeys stops the leader from retiring keys to make room.
func (r *runner) resetMaxKeys(ctx context.Context) error {
	_, err := r.client.ChangeSettings(ctx, map[string]uint64{"max-keys": fsm.DefaultSettings().MaxKeys})
	return err
}

// retireOldest lowers max-keys to the number of keys, and checks that the leader retires enough keys, and
// only old ones. Above 75% of max-keys, the leader retires the oldest keys, down to 65%. So of 100 keys without a
// floor, at most 75 may remain, and only the 35 whose leases ended first may be retired.
func (r *runner) retireOldest() error {
	if err := eventually(r.queuesEmpty); err != nil {
		return err
	}
	before, err := r.model.contents()
	if err != nil {
		return err
	}

	total := len(before.records)
	hasFloor := func(k lease.Record) bool { return k.ForgottenAtEpoch > 0 }
	retirable := slices.DeleteFunc(slices.Clone(before.records), hasFloor)
	if len(retirable) == 0 {
		return nil
	}
	slices.SortFunc(retirable, func(a, b lease.Record) int { return cmp.Compare(a.LeaseUntil, b.LeaseUntil) })
	eligible := min(total-total*65/100, len(retirable)) // 35% of all keys, rounded up
	cutoff := retirable[eligible-1].LeaseUntil          // a key whose lease ends later must remain

	r.advanceClocks(idleTime / 2) // all leases expire
	if err := r.changeSettings(map[string]uint64{"max-keys": uint64(total)}); err != nil {
		return err
	}
	err = eventually(func(ctx context.Context) error {
		left, err := listAll(ctx, r.client, lease.ListRequest{})
		if err != nil {
			return err
		}

		// Three quarters of the keys may remain, or all those with a floor if they are more.
		if want := max(total*3/4, total-len(retirable)); len(left) > want {
			return fmt.Errorf("%d of %d keys remain at max-keys, want at most %d", len(left), total, want)
		}
		for _, k := range before.records {
			kept := slices.ContainsFunc(left, func(l lease.Record) bool { return l.Key == k.Key })
			if !kept && (hasFloor(k) || k.LeaseUntil > cutoff) {
				return fmt.Errorf("%+v was retired, want only keys without a floor that were free at %d", k, cutoff)
			}
		}
		return nil
	})
	resetErr := eventually(r.resetMaxKeys)
	if err != nil {
		return err
	}
	return resetErr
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

	r.advanceClocks(2 * idleTime)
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
		if used || record.ForgottenAtEpoch > 0 {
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
