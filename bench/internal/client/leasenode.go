package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Leasenode provides the benchmark's operations on leasenode. Most methods do some setup and return a
// [measure.Call], which the load generator then invokes from many goroutines, the callers. Callers are numbered
// from 0, and share a few clients. The methods are safe for concurrent use.
type Leasenode struct {
	clients []*client.Client
	keys    *keys
}

// DialLeasenode creates the given number of clients.
func DialLeasenode(target Target, clients int) (*Leasenode, error) {
	l := &Leasenode{keys: newKeys(target.OrderedKeys)}
	for range clients {
		client, err := target.Leasenode()
		if err != nil {
			return nil, errors.Join(err, l.Close())
		}
		l.clients = append(l.clients, client)
	}
	return l, nil
}

// Close closes the clients.
func (l *Leasenode) Close() error {
	var err error
	for _, client := range l.clients {
		err = errors.Join(err, client.Close())
	}
	return err
}

// clientOf returns the client that a caller uses.
func (l *Leasenode) clientOf(caller int) *client.Client { return l.clients[caller%len(l.clients)] }

func (l *Leasenode) acquire(ctx context.Context, caller int) (lease.Record, error) {
	result, err := l.clientOf(caller).Acquire(ctx, lease.AcquireRequest{Key: l.keys.next(), Owner: owner(caller), TTL: ttl})
	return result.Record, err
}

// Acquire acquires distinct keys.
func (l *Leasenode) Acquire() measure.Call {
	return func(ctx context.Context, caller int) error {
		_, err := l.acquire(ctx, caller)
		return err
	}
}

// Prefix returns the prefix of all the keys that l acquires.
func (l *Leasenode) Prefix() string { return l.keys.prefix }

// Fill acquires n more keys.
func (l *Leasenode) Fill(ctx context.Context, n int) ([]lease.Record, error) {
	return l.prepare(ctx, preparers, n)
}

// ContinueKeys makes l acquire its keys among those of other.
func (l *Leasenode) ContinueKeys(other *Leasenode) { l.keys = other.keys }

// Read acquires a key for each caller. Each call reads it, linearizably.
func (l *Leasenode) Read(ctx context.Context, callers int) (measure.Call, error) {
	records, err := l.prepare(ctx, callers, callers)
	return func(ctx context.Context, caller int) error {
		result, err := l.clientOf(caller).Get(ctx, lease.GetRequest{Key: records[caller].Key})
		if err == nil && result.Record.Epoch != records[caller].Epoch {
			err = errLost
		}
		return err
	}, err
}

// AwaitState returns when the node at addr has applied everything that was committed before the call. It
// acquires a key to find out.
func AwaitState(ctx context.Context, target Target, addr string) (err error) {
	node, err := target.Only(addr).Leasenode(client.WithFixedEndpoints())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close()) }()
	marker := lease.AcquireRequest{Key: newKeys(target.OrderedKeys).next(), Owner: owner(0), TTL: ttl}
	if _, err := node.Acquire(ctx, marker); err != nil {
		return err
	}
	for {
		result, err := node.Get(ctx, lease.GetRequest{Key: marker.Key, Consistency: lease.Stale})
		if err == nil && result.Record.Epoch > 0 {
			return nil
		}
		if !wakeup.Sleep(ctx, 10*time.Millisecond) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

// RenewAny renews a random one of records with each call.
func (l *Leasenode) RenewAny(records []lease.Record) measure.Call {
	return func(ctx context.Context, caller int) error {
		_, err := l.clientOf(caller).Renew(ctx, renewal(records[rand.IntN(len(records))]))
		return err
	}
}

// Renew acquires a key for each caller, and renews it with one call each time.
func (l *Leasenode) Renew(ctx context.Context, callers int) (measure.Call, error) {
	records, err := l.prepare(ctx, callers, callers)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, caller int) error {
		_, err := l.clientOf(caller).Renew(ctx, renewal(records[caller]))
		return err
	}, nil
}

func renewal(r lease.Record) lease.RenewRequest {
	return lease.RenewRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: ttl}
}

// BatchRenew acquires as many keys for each caller as fit into one BatchRenew, and renews
// all of them in one call each time.
func (l *Leasenode) BatchRenew(ctx context.Context, callers int) (measure.Call, error) {
	records, err := l.prepare(ctx, preparers, callers*lease.MaxBatchRenew)
	if err != nil {
		return nil, err
	}
	batches := make([][]lease.RenewRequest, callers)
	for i, record := range records {
		batches[i%callers] = append(batches[i%callers], renewal(record))
	}
	return func(ctx context.Context, caller int) error {
		outcomes, err := l.clientOf(caller).BatchRenew(ctx, batches[caller])
		for _, outcome := range outcomes {
			err = errors.Join(err, outcome.Err)
		}
		return err
	}, nil
}

// Write returns the call that runs during a failover. It is [Leasenode.Renew] with a short timeout.
func (l *Leasenode) Write(ctx context.Context, callers int) (measure.Call, error) {
	renew, err := l.Renew(ctx, callers)
	if err != nil {
		return nil, err
	}
	return withWriteTimeout(renew), nil
}

// withWriteTimeout limits each call to writeTimeout.
func withWriteTimeout(call measure.Call) measure.Call {
	return func(ctx context.Context, caller int) error {
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		return call(ctx, caller)
	}
}

// preparers is how many callers acquire the keys of a large setup.
const preparers = 128

// prepare acquires n keys with the given number of concurrent callers. An earlier workload may have saturated the
// cluster, so it retries whenever the cluster asks for that.
func (l *Leasenode) prepare(ctx context.Context, callers, n int) ([]lease.Record, error) {
	return createAll(ctx, callers, n, func(ctx context.Context, caller int) (lease.Record, error) {
		for {
			record, err := l.acquire(ctx, caller)
			delay := protocol.RetryAfter(err)
			if delay == 0 { // success, or an error that is not caused by load
				return record, err
			}
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return record, err
			}
		}
	})
}

// createAll creates n items concurrently. Caller i%callers creates item i.
func createAll[T any](
	ctx context.Context,
	callers, n int,
	makeOne func(ctx context.Context, caller int) (T, error),
) ([]T, error) {
	items := make([]T, n)
	errs := make([]error, callers)
	var making sync.WaitGroup
	for caller := range callers {
		making.Go(func() {
			for i := caller; i < n && errs[caller] == nil; i += callers {
				items[i], errs[caller] = makeOne(ctx, caller)
			}
		})
	}
	making.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("prepare %d keys: %w", n, err)
	}
	return items, nil
}
