package fleet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file implements [owner], a simulated process that holds keys, for etcd. An owner reports to its [fleet],
// the load generator: it counts the keys that it holds and the acquires that were rejected because of load, and
// it requeues each key that it loses, so that the fleet acquires that key again.

// etcdOwner holds keys in etcd. There, a lease is separate from its keys, and the client renews it with
// keepalives. A key counts as held until the client gives up on the lease, and closes its KeepAlive channel.
type etcdOwner struct {
	client    *clientv3.Client
	fleet     *fleet
	ttl       time.Duration
	value     string         // stored in each of its keys, to identify this owner
	perHolder bool           // all its keys share one lease
	writers   chan struct{}  // limits the concurrent writes of all owners
	watchers  sync.WaitGroup // the keepAlive goroutines

	mu     sync.Mutex
	shared *etcdLease // the current lease if perHolder is set, or nil
}

// etcdLease is a lease with its keys. The mutex of its owner guards keys and ended.
type etcdLease struct {
	id    clientv3.LeaseID
	keys  []string
	ended bool
	// confirmed is closed when the first keepalive has succeeded or failed.
	confirmed chan struct{}
}

// acquire implements [owner]. It writes key with a lease, and waits for that lease's first keepalive.
func (o *etcdOwner) acquire(ctx context.Context, key string) (err error) {
	defer func() {
		if errors.Is(err, rpctypes.ErrTooManyRequests) {
			o.fleet.rejections.Add(1)
		}
	}()
	o.writers <- struct{}{}
	freeWriterSlot := sync.OnceFunc(func() { <-o.writers })
	defer freeWriterSlot()

	ctx, cancel := context.WithTimeout(ctx, o.ttl)
	defer cancel()
	l, err := o.lease(ctx)
	if err != nil {
		return err
	}

	// The key can be taken if it does not exist, or if it is left over from an earlier lease of this owner. A
	// transaction cannot express "or", so try the conditions in turn.
	conditions := []clientv3.Cmp{
		clientv3.Compare(clientv3.CreateRevision(key), "=", 0),
		clientv3.Compare(clientv3.Value(key), "=", o.value),
	}
	for _, free := range conditions {
		put := clientv3.OpPut(key, o.value, clientv3.WithLease(l.id))
		response, err := o.client.Txn(ctx).If(free).Then(put).Commit()
		if err != nil {
			return err
		}
		if response.Succeeded {
			freeWriterSlot()
			err := o.attach(l, key)
			// Writes delay etcd's keepalives. Without this wait, a burst of acquires starves them.
			select {
			case <-l.confirmed:
			case <-ctx.Done():
			}
			return err
		}
	}
	return fmt.Errorf("%s changed during the acquire", key)
}

// lease returns the lease for another key: the shared one if there is one, or else a new one. Concurrent calls may
// each create a lease to share. The first of those is used, and the others are left to expire.
func (o *etcdOwner) lease(ctx context.Context) (*etcdLease, error) {
	o.mu.Lock()
	l := o.shared
	o.mu.Unlock()
	if l != nil {
		return l, nil
	}

	granted, err := o.client.Grant(ctx, int64(o.ttl/time.Second))
	if err != nil {
		return nil, err
	}
	l = &etcdLease{id: granted.ID, confirmed: make(chan struct{})}
	if !o.perHolder {
		return l, nil
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	if o.shared == nil {
		o.shared = l
		o.watchers.Go(func() { o.keepAlive(l) })
	}
	return o.shared, nil
}

// attach counts key as held under l. It starts the keepalives of an unshared lease; a shared one has them already.
func (o *etcdOwner) attach(l *etcdLease, key string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l.ended {
		return rpctypes.ErrLeaseNotFound
	}
	l.keys = append(l.keys, key)
	o.fleet.held.Add(1)
	if !o.perHolder {
		o.watchers.Go(func() { o.keepAlive(l) })
	}
	return nil
}

// keepAlive renews l until it is lost or the client is closed. If it is lost, its keys are counted as fenced, and
// requeued.
func (o *etcdOwner) keepAlive(l *etcdLease) {
	confirm := sync.OnceFunc(func() { close(l.confirmed) })
	defer confirm()
	// A context that can be canceled would cost the client another goroutine per lease.
	if responses, err := o.client.KeepAlive(context.Background(), l.id); err == nil {
		for open := true; open; {
			select {
			case _, open = <-responses:
				confirm()
			case <-o.client.Ctx().Done():
				return
			}
		}
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	l.ended = true
	o.shared = nil
	for _, key := range l.keys {
		o.fleet.countFence()
		o.fleet.requeue(claim{o, key})
	}
}

func (o *etcdOwner) Close() error {
	defer o.watchers.Wait()
	return o.client.Close()
}
