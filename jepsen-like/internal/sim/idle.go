package sim

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// idleTime is the lowest value of the setting retire-after-ms.
const idleTime = time.Hour

// retireIdle moves all clocks past retire-after-ms, and acquires some keys while the leader retires
// the rest. It runs after the load: the jump would break the guarantee for any holder.
func (r *runner) retireIdle() error {
	if err := eventually(r.queuesEmpty); err != nil {
		return err
	}
	before, err := r.model.contents()
	if err != nil {
		return err
	}
	ms := uint64(idleTime.Milliseconds())
	if err := r.changeSettings(map[string]uint64{"max-ttl-ms": ms, "retire-after-ms": ms, "max-keys": fsm.DefaultSettings().MaxKeys}); err != nil {
		return err
	}
	for _, m := range r.cluster.machines {
		m.clock.set(m.drift, 2*idleTime)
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
		if used || record.ForgottenAtEpoch > 0 {
			want = append(want, record.Key)
		}
	}
	return eventually(func(ctx context.Context) error {
		records, err := listAll(ctx, r.client, lease.ListRequest{})
		var got []string
		for _, record := range records {
			got = append(got, record.Key)
		}
		return cmp.Or(err, firstDifference(got, want))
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
		if page, err := r.client.Waiters(ctx, lease.WaitersRequest{Key: record.Key}); err != nil || page.Total > 0 {
			return cmp.Or(err, fmt.Errorf("%q has %d waiters without clients", record.Key, page.Total))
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
