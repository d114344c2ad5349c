package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// Etcd provides the benchmark's operations on etcd. Most methods do some setup and return a [measure.Call], which
// the load generator then invokes from many goroutines, the callers. Callers are numbered from 0, and share a few
// clients. The methods are safe for concurrent use.
//
// In etcd, a lease is separate from a key: Grant creates the lease, and a transaction (Txn) attaches a key to it.
type Etcd struct {
	clients []*clientv3.Client
	keys    *keys
	// watchedLease has the keys that are acquired for [Watchers].
	watchedLease clientv3.LeaseID
}

// Owned is an etcd key and its lease.
type Owned struct {
	Key   string
	Lease clientv3.LeaseID
}

var (
	errHeld = errors.New("key is held by another owner")
	errLost = errors.New("key is no longer held")
)

// DialEtcd creates the given number of clients.
func DialEtcd(target Target, clients int) (*Etcd, error) {
	e := &Etcd{keys: newKeys(target.OrderedKeys)}
	for range clients {
		client, err := target.Etcd()
		if err != nil {
			return nil, errors.Join(err, e.Close())
		}
		e.clients = append(e.clients, client)
	}
	return e, nil
}

// Close closes the clients and leaves the leases to expire.
func (e *Etcd) Close() error {
	var err error
	for _, client := range e.clients {
		err = errors.Join(err, client.Close())
	}
	return err
}

// clientOf returns the client that a caller uses.
func (e *Etcd) clientOf(caller int) *clientv3.Client { return e.clients[caller%len(e.clients)] }

// Acquire acquires distinct keys with a lease per key: one Grant and one Txn.
func (e *Etcd) Acquire() measure.Call {
	return func(ctx context.Context, caller int) error {
		_, err := e.acquire(ctx, caller)
		return err
	}
}

// acquire creates a new key with a lease of its own.
func (e *Etcd) acquire(ctx context.Context, caller int) (Owned, error) {
	granted, err := e.clientOf(caller).Grant(ctx, int64(ttl/time.Second))
	if err != nil {
		return Owned{}, err
	}
	owned := Owned{Key: e.keys.next(), Lease: granted.ID}
	return owned, e.createKey(ctx, caller, owned)
}

// createKey creates a key, and fails if it exists.
func (e *Etcd) createKey(ctx context.Context, caller int, owned Owned) error {
	return e.commit(ctx, caller, errHeld,
		clientv3.Compare(clientv3.CreateRevision(owned.Key), "=", 0),
		clientv3.OpPut(owned.Key, owner(caller), clientv3.WithLease(owned.Lease)))
}

// commit runs op in a Txn if the comparison holds, and returns errIfFalse otherwise.
func (e *Etcd) commit(ctx context.Context, caller int, errIfFalse error, comparison clientv3.Cmp, op clientv3.Op) error {
	result, err := e.clientOf(caller).Txn(ctx).If(comparison).Then(op).Commit()
	if err == nil && !result.Succeeded {
		err = errIfFalse
	}
	return err
}

// grant returns n new leases.
func (e *Etcd) grant(ctx context.Context, n int) ([]clientv3.LeaseID, error) {
	return createAll(ctx, n, n, func(ctx context.Context, caller int) (clientv3.LeaseID, error) {
		granted, err := e.clientOf(caller).Grant(ctx, int64(ttl/time.Second))
		if err != nil {
			return 0, fmt.Errorf("grant a lease for many keys: %w", err)
		}
		return granted.ID, nil
	})
}

// sharing returns a function that creates a new key, on the caller's one of that many leases.
func (e *Etcd) sharing(ctx context.Context, leases int) (func(context.Context, int) (Owned, error), error) {
	granted, err := e.grant(ctx, leases)
	return func(ctx context.Context, caller int) (Owned, error) {
		owned := Owned{Key: e.keys.next(), Lease: granted[caller%leases]}
		return owned, e.createKey(ctx, caller, owned)
	}, err
}

// AcquireShared takes distinct keys with one Txn each. The callers share that many leases.
func (e *Etcd) AcquireShared(ctx context.Context, leases int) (measure.Call, error) {
	acquire, err := e.sharing(ctx, leases)
	return func(ctx context.Context, caller int) error {
		_, err := acquire(ctx, caller)
		return err
	}, err
}

// Fill acquires n more keys, with a lease for each of its callers.
func (e *Etcd) Fill(ctx context.Context, n int) ([]Owned, error) {
	acquire, err := e.sharing(ctx, preparers)
	if err != nil {
		return nil, err
	}
	return createAll(ctx, preparers, n, acquire)
}

// ContinueKeys makes e acquire its keys among those of other.
func (e *Etcd) ContinueKeys(other *Etcd) { e.keys = other.keys }

// Read acquires a key per caller. Each call reads it, linearizably.
func (e *Etcd) Read(ctx context.Context, callers int) (measure.Call, error) {
	owned, err := createAll(ctx, callers, callers, e.acquire)
	return func(ctx context.Context, caller int) error {
		result, err := e.clientOf(caller).Get(ctx, owned[caller].Key)
		if err == nil && len(result.Kvs) == 0 {
			err = errLost
		}
		return err
	}, err
}

// Renew acquires a key per caller. Each call rewrites the key if the caller still owns it. Unlike
// KeepAlive, this is durable.
func (e *Etcd) Renew(ctx context.Context, callers int) (measure.Call, error) {
	owned, err := createAll(ctx, callers, callers, e.acquire)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, caller int) error {
		return e.renew(ctx, caller, owned[caller], owner(caller))
	}, nil
}

// RenewAny is like [Etcd.Renew] for a random key from [Etcd.Fill].
func (e *Etcd) RenewAny(filled []Owned) measure.Call {
	return func(ctx context.Context, caller int) error {
		i := rand.IntN(len(filled))
		return e.renew(ctx, caller, filled[i], owner(i%preparers))
	}
}

func (e *Etcd) renew(ctx context.Context, caller int, owned Owned, owner string) error {
	return e.commit(ctx, caller, errLost,
		clientv3.Compare(clientv3.Value(owned.Key), "=", owner),
		clientv3.OpPut(owned.Key, owner, clientv3.WithLease(owned.Lease)))
}

// KeepAlive acquires a key per caller. Each call sends one keepalive, which is not durable.
func (e *Etcd) KeepAlive(ctx context.Context, callers int) (measure.Call, error) {
	owned, err := createAll(ctx, callers, callers, e.acquire)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, caller int) error {
		_, err := e.clientOf(caller).KeepAliveOnce(ctx, owned[caller].Lease)
		return err
	}, nil
}

// Write returns the call that runs during a failover. It puts the caller's key, with a short timeout.
func (e *Etcd) Write(_ context.Context, callers int) (measure.Call, error) {
	keys := make([]string, callers)
	for i := range keys {
		keys[i] = e.keys.next()
	}
	return withWriteTimeout(func(ctx context.Context, caller int) error {
		_, err := e.clientOf(caller).Put(ctx, keys[caller], owner(caller))
		return err
	}), nil
}
