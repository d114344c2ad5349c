package client

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// Filler is a session that can fill a system with leases and see whether a member has
// caught up.
type Filler interface {
	// Fill acquires n keys with the given concurrency, with a lease per key.
	Fill(ctx context.Context, callers, n int) error
	// Mark acquires one more key and returns it.
	Mark(ctx context.Context) (string, error)
	// Has reports whether a stale read on the member at addr finds the key. It fails if the member
	// is unreachable.
	Has(ctx context.Context, addr, key string) (bool, error)
	Close() error
}

var (
	_ Filler = (*Leasenode)(nil)
	_ Filler = (*Etcd)(nil)
)

// Fill implements [Filler].
func (l *Leasenode) Fill(ctx context.Context, callers, n int) error {
	_, err := l.prepare(ctx, callers, n)
	return err
}

// Mark implements [Filler].
func (l *Leasenode) Mark(ctx context.Context) (string, error) {
	record, err := l.acquire(ctx, 0)
	return record.Key, err
}

// Has implements [Filler].
func (l *Leasenode) Has(ctx context.Context, addr, key string) (bool, error) {
	client, err := l.target.Only(addr).Leasenode(client.WithFixedEndpoints())
	if err != nil {
		return false, err
	}
	defer func() { _ = client.Close() }()
	result, err := client.Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale})
	if err != nil {
		return false, fmt.Errorf("query node %s: %w", addr, err)
	}
	return result.Record.Epoch > 0, nil
}

// Fill implements [Filler].
func (e *Etcd) Fill(ctx context.Context, callers, n int) error {
	_, err := prepared(ctx, callers, n, e.acquire)
	return err
}

// Mark implements [Filler].
func (e *Etcd) Mark(ctx context.Context) (string, error) {
	owned, err := e.acquire(ctx, 0)
	return owned.Key, err
}

// Has implements [Filler].
func (e *Etcd) Has(ctx context.Context, addr, key string) (bool, error) {
	client, err := e.target.Only(addr).Etcd()
	if err != nil {
		return false, err
	}
	defer func() { _ = client.Close() }()
	result, err := client.Get(ctx, key, clientv3.WithSerializable())
	if err != nil {
		return false, fmt.Errorf("query member %s: %w", addr, err)
	}
	return len(result.Kvs) == 1, nil
}
