package client

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/lease"
)

var errTwoHolders = errors.New("key has two owners")

// Handoff makes all callers contend for one key. Use a new call for each load, because a canceled
// caller may still hold the key.
func (l *Leasenode) Handoff() measure.Call {
	key := l.keys.next()
	var holders atomic.Int64
	return func(ctx context.Context, caller int) error {
		client := l.clientOf(caller)
		result, err := client.Acquire(ctx, lease.AcquireRequest{
			Key:   key,
			Owner: owner(caller),
			TTL:   ttl,
			Wait:  lease.MaxWait,
		})
		if err != nil {
			return err
		}
		// Check that no other caller has the key, and pass it on immediately.
		concurrent := holders.Add(1)
		if concurrent != 1 {
			err = errTwoHolders
		}
		holders.Add(-1)
		r := result.Record
		_, releaseErr := client.Release(context.WithoutCancel(ctx), lease.ReleaseRequest{
			Key:   r.Key,
			Owner: r.Owner,
			Epoch: r.Epoch,
		})
		return errors.Join(err, releaseErr)
	}
}
