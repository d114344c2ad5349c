package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// A key whose start callback crashes the application would crash its next owner too, and so all replicas
// in turn. Its first owner therefore takes a second lease, the quarantine, before it releases the key.
// No replica starts the key until that lease has expired.

var errQuarantined = errors.New("an application crashed or hung while it was starting this key")

// quarantineKey is under the prefix of the membership leases, so it needs no other permission.
func (in *instance) quarantineKey(t *tenant) string {
	return ondemand.MemberPrefix + in.Service + "/quarantine/" + t.key
}

// checkQuarantine returns an error if the key is known to be in quarantine.
func (in *instance) checkQuarantine(ctx context.Context, l *holder.Lease, t *tenant) error {
	if l.Epoch() == 1 {
		return nil
	}
	quarantine, err := in.store.Get(ctx, lease.GetRequest{Key: in.quarantineKey(t)})
	if err == nil && quarantine.Remaining > 0 {
		return fmt.Errorf("%w; the next attempt is in %v", errQuarantined, quarantine.Remaining.Round(time.Second))
	}
	return nil
}

// quarantineStartingKeys runs when the instance has ended.
func (in *instance) quarantineStartingKeys(ctx context.Context) {
	defer close(in.quarantined)
	var suspects []*tenant
	for t := range in.starting.Range {
		suspects = append(suspects, t.(*tenant))
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	for _, t := range suspects {
		calls.Go(func() {
			if err := in.quarantine(ctx, t, len(suspects)); err != nil {
				in.Log.Warn("cannot quarantine the key", "key", t.key, "error", err)
			}
		})
	}
}

func (in *instance) quarantine(ctx context.Context, t *tenant, suspects int) error {
	previous, err := in.store.Get(ctx, lease.GetRequest{Key: in.quarantineKey(t)})
	if err != nil {
		return err
	}
	sincePrevious := core.Never
	if previous.Record.Epoch > 0 {
		sincePrevious = previous.Now.Sub(previous.Record.LeaseUntil)
	}
	duration := core.Quarantine(suspects, sincePrevious)
	in.Log.Warn("the application ended while it was starting a key, which no replica starts for a while", "key", t.key, "quarantine", duration)
	_, err = in.store.Acquire(ctx, lease.AcquireRequest{
		Key: in.quarantineKey(t), Owner: in.replica.Holder().Owner(), TTL: duration, RequestID: rand.Text(),
	})
	return err
}
