package fleet

import (
	"context"
	"log/slog"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// This file implements [owner], a simulated process that holds keys, for leasenode. An owner reports to its
// [fleet], the load generator: it counts the keys that it holds and the acquires that were rejected because of
// load, and it requeues each key that it loses, so that the fleet acquires that key again.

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
