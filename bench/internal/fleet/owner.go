package fleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// This file implements [owner], a simulated process that holds keys, for leasenode and for etcd. An owner reports
// to its [fleet], the load generator: it counts the keys that it holds and the acquires that were rejected because
// of load, and it requeues each key that it loses, so that the fleet acquires that key again.

// newOwner returns an owner with its own client of the trial's system.
func (t *trial) newOwner(f *fleet, name string) (owner, error) {
	padding := strings.Repeat("x", t.scenario.attributeBytes)
	if t.system != leasenode {
		c, err := t.cluster.Target().Etcd()
		if err != nil {
			return nil, err
		}
		return &etcdOwner{
			client:    c,
			fleet:     f,
			writers:   t.writers,
			ttl:       t.ttl,
			value:     name + padding,
			perHolder: t.system == etcdPerHolder,
		}, nil
	}

	c, err := t.cluster.Target().Leasenode(client.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return nil, err
	}
	o := &leasenodeOwner{
		Client:   c,
		fleet:    f,
		scenario: t.scenario,
		held:     map[*holder.Lease]bool{},
		holders:  map[string]*holder.Holder{},
	}
	o.config = holder.Config{Owner: name, TTL: t.ttl, OnChange: o.onChange, Logger: slog.New(slog.DiscardHandler)}
	if padding != "" {
		o.config.Attributes = map[string]string{"padding": padding}
	}
	return o, nil
}

// leasenodeOwner holds keys with package holder.
//
// It passes itself to its holders in place of the client, and overrides two of the client's methods: OpenSession
// and Acquire.
type leasenodeOwner struct {
	*client.Client
	fleet    *fleet
	scenario scenario
	config   holder.Config

	mu      sync.Mutex
	holders map[string]*holder.Holder // by key, or a single one under allKeys
	held    map[*holder.Lease]bool    // the leases that fleet.held includes
}

// allKeys is the entry of leasenodeOwner.holders if all keys share one holder.
const allKeys = ""

// OpenSession pretends that the session quota is used up, if the scenario asks for that. The holder then has to
// renew each lease separately.
func (o *leasenodeOwner) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	if o.scenario.noSessions {
		return lease.SessionResult{}, &lease.ExhaustedError{Quota: lease.QuotaSessions, Resource: "sessions"}
	}
	return o.Client.OpenSession(ctx, req)
}

// Acquire counts the rejections that are caused by load. The holder retries them, so its caller would not see
// them.
func (o *leasenodeOwner) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	res, err := o.Client.Acquire(ctx, req)
	if lease.RetryAfter(err) > 0 {
		o.fleet.rejections.Add(1)
	}
	return res, err
}

// acquire implements [owner].
func (o *leasenodeOwner) acquire(ctx context.Context, key string) error {
	h, err := o.holderOf(key)
	if err == nil {
		_, err = h.Acquire(ctx, key)
	}
	return err
}

// holderOf returns the holder for key, and creates it on first use.
func (o *leasenodeOwner) holderOf(key string) (*holder.Holder, error) {
	if !o.scenario.holderPerKey {
		key = allKeys
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.holders[key] == nil {
		h, err := holder.New(o, o.config)
		if err != nil {
			return nil, err
		}
		o.holders[key] = h
	}
	return o.holders[key], nil
}

// onChange is called by the holders when a lease changes state. A fenced lease may still recover, so its key is
// requeued only once the lease is lost.
func (o *leasenodeOwner) onChange(c holder.Change) {
	o.mu.Lock()
	defer o.mu.Unlock()
	held := c.Fence == nil
	switch {
	case held && !o.held[c.Lease]:
		o.held[c.Lease] = true
		o.fleet.held.Add(1)
	case !held && o.held[c.Lease]:
		delete(o.held, c.Lease)
		o.fleet.countFence()
	}
	if c.State == holder.StateLost {
		o.fleet.requeue(claim{o, c.Lease.Key()})
	}
}

func (o *leasenodeOwner) Close() error {
	for _, h := range o.holders { // no acquire is in progress
		h.Close()
	}
	return o.Client.Close()
}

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
