package workloads

import (
	"context"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/lease"
)

// This file connects the workloads to package client. For each operation, it lists one [system] value for every
// system that takes part. Nothing connects until the workload runs and calls that value's prepare function.
// prepare returns a [callFactory], which supplies the call to measure in each round.

// etcdWork returns a system that connects to the named etcd cluster, and has work set up the operation.
func (s *sessions) etcdWork(
	name systemName,
	work func(ctx context.Context, e *client.Etcd) (callFactory, error),
) system {
	return system{name: name, prepare: func(ctx context.Context) (callFactory, error) {
		e, err := s.toEtcd(ctx, name)
		if err != nil {
			return nil, err
		}
		return work(ctx, e)
	}}
}

// leasenodeWork is like etcdWork, for leasenode.
func (s *sessions) leasenodeWork(
	name systemName,
	work func(ctx context.Context, l *client.Leasenode) (callFactory, error),
) system {
	return system{name: name, prepare: func(ctx context.Context) (callFactory, error) {
		l, err := s.toLeasenode(ctx, name)
		if err != nil {
			return nil, err
		}
		return work(ctx, l)
	}}
}

// zooKeeperWork is like etcdWork, for ZooKeeper.
func (s *sessions) zooKeeperWork(work func(z *client.ZooKeeper) callFactory) system {
	return system{name: zooKeeper, prepare: func(ctx context.Context) (callFactory, error) {
		z, err := s.toZooKeeper(ctx)
		if err != nil {
			return nil, err
		}
		return work(z), nil
	}}
}

// reuseOrFail returns a factory that gives every round the same call, or the error from preparing that call.
func reuseOrFail(call measure.Call, err error) (callFactory, error) {
	if err != nil {
		return nil, err
	}
	return reuse(call), nil
}

// acquirers acquire a new key with each call.
func (s *sessions) acquirers() []system {
	return append([]system{s.etcdAcquirer(etcd)}, s.sharingAcquirers(client.Connections)...)
}

// sharingAcquirers are the acquirers that need one request for a key. etcd's callers share up to that many leases.
func (s *sessions) sharingAcquirers(leases int) []system {
	return []system{
		s.etcdWork(etcdShared, func(ctx context.Context, e *client.Etcd) (callFactory, error) {
			return reuseOrFail(e.AcquireShared(ctx, min(s.callers, leases)))
		}),
		s.zooKeeperAcquirer(),
		s.leasenodeAcquirer(leasenode),
	}
}

func (s *sessions) etcdAcquirer(name systemName) system {
	return s.etcdWork(name, func(_ context.Context, e *client.Etcd) (callFactory, error) {
		return reuse(e.Acquire()), nil
	})
}

func (s *sessions) zooKeeperAcquirer() system {
	return s.zooKeeperWork(func(z *client.ZooKeeper) callFactory { return reuse(z.Acquire()) })
}

func (s *sessions) leasenodeAcquirer(name systemName) system {
	return s.leasenodeWork(name, func(_ context.Context, l *client.Leasenode) (callFactory, error) {
		return reuse(l.Acquire()), nil
	})
}

// renewers durably renew the caller's lease with each call.
func (s *sessions) renewers() []system {
	return []system{
		s.etcdWork(etcd, func(ctx context.Context, e *client.Etcd) (callFactory, error) {
			return reuseOrFail(e.Renew(ctx, s.callers))
		}),
		s.leasenodeWork(leasenode, func(ctx context.Context, l *client.Leasenode) (callFactory, error) {
			return reuseOrFail(l.Renew(ctx, s.callers))
		}),
	}
}

// batchCallers is the number of concurrent BatchRenew calls, with 1,000 renewals each.
const batchCallers = 8

// batchRenewers keep many leases alive: etcd with a call for each, leasenode in batches.
func (s *sessions) batchRenewers() []system {
	batch := s.leasenodeWork(leasenode, func(ctx context.Context, l *client.Leasenode) (callFactory, error) {
		return reuseOrFail(l.BatchRenew(ctx, batchCallers))
	})
	batch.clients = batchCallers
	batch.units = lease.MaxBatchRenew
	return []system{
		s.etcdWork(etcd, func(ctx context.Context, e *client.Etcd) (callFactory, error) {
			return reuseOrFail(e.KeepAlive(ctx, s.callers))
		}),
		batch,
	}
}

// maxWaiterClients limits the clients that waiters share. Each represents a separate process.
const maxWaiterClients = 64

// waiters pass one key from caller to caller. They use more clients than the other workloads, so they open their
// own.
func waiters(clusters Clusters, opened *closers, callers int) []system {
	clients := min(callers, maxWaiterClients)
	return []system{
		{name: etcd, prepare: func(ctx context.Context) (callFactory, error) {
			e, err := client.DialEtcd(clusters.Etcd.Target(), clients)
			if err != nil {
				return nil, err
			}
			opened.add(e)
			w, err := e.Waiters(ctx, callers)
			if err != nil {
				return nil, err
			}
			return func() measure.Call { return w.Handoff() }, nil
		}},
		leasenodeWaiters(clusters, opened, clients),
	}
}

func leasenodeWaiters(clusters Clusters, opened *closers, clients int) system {
	return system{name: leasenode, prepare: func(context.Context) (callFactory, error) {
		l, err := client.DialLeasenode(clusters.Leasenode.Target(), clients)
		if err != nil {
			return nil, err
		}
		opened.add(l)
		return func() measure.Call { return l.Handoff() }, nil
	}}
}
