package client

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"time"

	"github.com/go-zookeeper/zk"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/leasenode/leasenode/holder"
)

// LockTTL is the TTL of every [Lock]. Each system's library renews it three times in that time.
const LockTTL = holder.DefaultTTL

// Lock is one key that a client of its own holds and keeps alive, as a separate process would.
type Lock struct {
	// Check returns an error if the lock is no longer held.
	Check func(context.Context) error
	// Close closes the client. The key may stay taken until it expires.
	Close func() error
}

// LockLeasenode takes a new key with a default holder.
func LockLeasenode(ctx context.Context, target Target) (Lock, error) {
	client, err := target.Leasenode()
	if err != nil {
		return Lock{}, err
	}
	h, err := holder.New(client, holder.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return Lock{}, errors.Join(err, client.Close())
	}
	closeAll := func() error {
		h.Close()
		return client.Close()
	}
	held, err := h.Acquire(ctx, newKeys(target.OrderedKeys).next())
	if err != nil {
		return Lock{}, errors.Join(err, closeAll())
	}
	return Lock{Check: func(context.Context) error { return held.Check() }, Close: closeAll}, nil
}

// LockEtcd takes a new mutex in a new session.
func LockEtcd(ctx context.Context, target Target) (Lock, error) {
	client, err := target.Etcd()
	if err != nil {
		return Lock{}, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithContext(ctx), concurrency.WithTTL(int(LockTTL/time.Second)))
	if err != nil {
		return Lock{}, errors.Join(err, client.Close())
	}
	closeAll := func() error {
		session.Orphan()
		return client.Close()
	}
	mutex := concurrency.NewMutex(session, newKeys(target.OrderedKeys).next())
	if err := mutex.Lock(ctx); err != nil {
		return Lock{}, errors.Join(err, closeAll())
	}
	check := func(ctx context.Context) error {
		result, err := client.Txn(ctx).If(mutex.IsOwner()).Commit()
		if err == nil && !result.Succeeded {
			err = errLost
		}
		return err
	}
	return Lock{Check: check, Close: closeAll}, nil
}

// LockZooKeeper creates an ephemeral node in a new session, on any of the members.
func LockZooKeeper(ctx context.Context, target Target) (Lock, error) {
	conn, events, err := zk.Connect(target.Addrs, LockTTL, zk.WithLogger(silent{}), zk.WithLogInfo(false))
	if err != nil {
		return Lock{}, err
	}
	path := "/bench-" + rand.Text()
	err = awaitSession(ctx, events)
	if err == nil {
		_, err = conn.Create(path, nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
	}
	if err != nil {
		conn.Close()
		return Lock{}, err
	}
	check := func(context.Context) error {
		_, _, err := conn.Get(path)
		return err
	}
	return Lock{Check: check, Close: func() error { conn.Close(); return nil }}, nil
}
