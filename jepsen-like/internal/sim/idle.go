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

// idleTime is the setting retire-after-ms. Half of it exceeds every TTL of the load.
const idleTime = time.Hour

// skip moves all clocks ahead. Call it after the load: it would break the guarantee for any holder.
func (r *runner) skip(d time.Duration) {
	for _, m := range r.cluster.machines {
		m.clock.set(m.drift, d)
	}
}

// resetMaxKeys stops the leader from retiring keys to make room.
func (r *runner) resetMaxKeys(ctx context.Context) error {
	_, err := r.client.ChangeSettings(ctx, map[string]uint64{"max-keys": fsm.DefaultSettings().MaxKeys})
	return err
}

// retireOldest lowers max-keys to the number of keys. The leader must retire at least a quarter of
// them, all among the 35% without a forgotten floor that have been free longest.
func (r *runner) retireOldest() error {
	if err := eventually(r.queuesEmpty); err != nil {
		return err
	}
	before, err := r.model.contents()
	if err != nil {
		return err
	}

	total := len(before.records)
	free := slices.DeleteFunc(slices.Clone(before.records), func(k lease.Record) bool { return k.ForgottenAtEpoch > 0 })
	if len(free) == 0 {
		return nil
	}
	slices.SortFunc(free, func(a, b lease.Record) int { return cmp.Compare(a.LeaseUntil, b.LeaseUntil) })
	eligible := min(total-total*65/100, len(free)) // 35% of all keys, rounded up
	cutoff := free[eligible-1].LeaseUntil

	r.skip(idleTime / 2)
	if err := r.changeSettings(map[string]uint64{"max-keys": uint64(total)}); err != nil {
		return err
	}
	err = eventually(func(ctx context.Context) error {
		left, err := listAll(ctx, r.client, lease.ListRequest{})
		if err != nil {
			return err
		}
		if want := max(total*3/4, total-len(free)); len(left) > want {
			return fmt.Errorf("%d of %d keys remain at max-keys, want at most %d", len(left), total, want)
		}
		for _, k := range before.records {
			kept := slices.ContainsFunc(left, func(l lease.Record) bool { return l.Key == k.Key })
			if !kept && (k.ForgottenAtEpoch > 0 || k.LeaseUntil > cutoff) {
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

// retireIdle moves all clocks past retire-after-ms, and acquires some keys while the leader retires
// the rest.
func (r *runner) retireIdle() error {
	before, err := r.model.contents()
	if err != nil {
		return err
	}
	if err := r.changeSettings(map[string]uint64{"retire-after-ms": uint64(idleTime.Milliseconds())}); err != nil {
		return err
	}

	r.skip(2 * idleTime)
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

// queuesEmpty returns an error while a waiter that has stopped polling keeps its place. The leader
// does not retire such a key.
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

// acquireAfter acquires the key of an old record, which must yield a higher epoch.
func (r *runner) acquireAfter(old lease.Record) error {
	var a lease.Result
	err := eventually(func(ctx context.Context) (err error) {
		a, err = r.client.Acquire(ctx, lease.AcquireRequest{Key: old.Key, Owner: "successor", TTL: time.Second})
		return err
	})
	if err == nil && a.Record.Epoch <= old.Epoch {
		return fmt.Errorf("%q was granted at epoch %d after epoch %d", old.Key, a.Record.Epoch, old.Epoch)
	}
	return err
}
