package fleet

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	benchclient "github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements [owner], a simulated process that holds keys, for leasenode. An owner reports to its
// [fleet], the load generator: it counts the keys that it holds and the acquires that were rejected because of
// load, and it requeues each key that it loses, so that the fleet acquires that key again.

// newOwner returns an owner with its own client of the trial's system.
func (t *trial) newOwner(name string) (owner, error) {
	if t.system != leasenode {
		c, err := t.cluster.Target().Etcd()
		if err != nil {
			return nil, err
		}
		return &etcdOwner{
			client:    c,
			fleet:     &t.fleet,
			writers:   t.writers,
			ttl:       t.ttl,
			value:     name,
			perHolder: t.system == etcdPerHolder,
		}, nil
	}

	o, err := newLeasenodeOwner(t.cluster.Target(), &t.fleet, holder.Config{Owner: name, TTL: t.ttl})
	if err != nil {
		return nil, err
	}
	o.noSessions = t.scenario.noSessions
	return o, nil
}

// leasenodeOwner holds keys with package holder.
//
// It passes itself to its holder in place of the client, and overrides two of the client's methods: OpenSession
// and Acquire.
type leasenodeOwner struct {
	*client.Client
	fleet      *fleet
	holder     *holder.Holder
	noSessions bool

	mu   sync.Mutex
	held map[*holder.Lease]bool // the leases that fleet.held includes
}

func newLeasenodeOwner(target benchclient.Target, f *fleet, config holder.Config) (*leasenodeOwner, error) {
	config.Logger = slog.New(slog.DiscardHandler)
	c, err := target.Leasenode(client.WithLogger(config.Logger))
	if err != nil {
		return nil, err
	}
	o := &leasenodeOwner{Client: c, fleet: f, held: map[*holder.Lease]bool{}}
	config.OnChange = o.onChange
	o.holder, err = holder.New(o, config)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return o, nil
}

// OpenSession pretends that the session quota is used up, if the scenario asks for that. The holder then has to
// renew each lease separately.
func (o *leasenodeOwner) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	if o.noSessions {
		return lease.SessionResult{}, &lease.ExhaustedError{Quota: lease.QuotaSessions, Resource: "sessions"}
	}
	return o.Client.OpenSession(ctx, req)
}

// Acquire counts the rejections that are caused by load. The holder retries them, so its caller would not see
// them.
func (o *leasenodeOwner) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	res, err := o.Client.Acquire(ctx, req)
	if protocol.RetryAfter(err) > 0 {
		o.fleet.rejections.Add(1)
	}
	return res, err
}

// acquire implements [owner].
func (o *leasenodeOwner) acquire(ctx context.Context, key string) error {
	_, err := o.holder.Acquire(ctx, key)
	return err
}

// remaining implements [replica].
func (o *leasenodeOwner) remaining() time.Duration { return o.holder.Metrics().MinRemaining }

// onChange is called by the holder when a lease changes state. A fenced lease may still recover, so its key is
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
	o.holder.Close()
	return o.Client.Close()
}
