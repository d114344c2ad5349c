package workloads

import (
	"context"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/lease"
)

// etcdWork, leasenodeWork and zooKeeperWork wrap a session's operation as a system.

func (s *sessions) etcdWork(at systemName, work func(ctx context.Context, e *client.Etcd) (rounds, error)) system {
	return system{name: at, prepare: func(ctx context.Context) (rounds, error) {
		e, err := s.toEtcd(at)
		if err != nil {
			return nil, err
		}
		return work(ctx, e)
	}}
}

func (s *sessions) leasenodeWork(
	at systemName,
	work func(ctx context.Context, l *client.Leasenode) (rounds, error),
) system {
	return system{name: at, prepare: func(ctx context.Context) (rounds, error) {
		l, err := s.toLeasenode(at)
		if err != nil {
			return nil, err
		}
		return work(ctx, l)
	}}
}

func (s *sessions) zooKeeperWork(work func(z *client.ZooKeeper) rounds) system {
	return system{name: zooKeeper, prepare: func(ctx context.Context) (rounds, error) {
		z, err := s.toZooKeeper(ctx)
		if err != nil {
			return nil, err
		}
		return work(z), nil
	}}
}

// same is like [every], but also passes on the error from preparing the call.
func same(call measure.Call, err error) (rounds, error) {
	if err != nil {
		return nil, err
	}
	return every(call), nil
}

func (s *sessions) acquirers() []system {
	return []system{
		s.etcdAcquirer(etcd),
		s.etcdWork(etcdShared, func(ctx context.Context, e *client.Etcd) (rounds, error) {
			return same(e.AcquireShared(ctx))
		}),
		s.zooKeeperWork(func(z *client.ZooKeeper) rounds { return every(z.Acquire()) }),
		s.leasenodeAcquirer(leasenode),
		s.leasenodeAcquirer(leasenodeWAL),
	}
}

func (s *sessions) etcdAcquirer(at systemName) system {
	return s.etcdWork(at, func(_ context.Context, e *client.Etcd) (rounds, error) { return every(e.Acquire()), nil })
}

func (s *sessions) leasenodeAcquirer(at systemName) system {
	return s.leasenodeWork(at, func(_ context.Context, l *client.Leasenode) (rounds, error) {
		return every(l.Acquire()), nil
	})
}

func (s *sessions) renewers() []system {
	return []system{
		s.etcdWork(etcd, func(ctx context.Context, e *client.Etcd) (rounds, error) {
			return same(e.Renew(ctx, s.callers))
		}),
		s.leasenodeWork(leasenode, func(ctx context.Context, l *client.Leasenode) (rounds, error) {
			return same(l.Renew(ctx, s.callers))
		}),
		s.leasenodeWork(leasenodeWAL, func(ctx context.Context, l *client.Leasenode) (rounds, error) {
			return same(l.Renew(ctx, s.callers))
		}),
	}
}

// batchCallers is the number of concurrent BatchRenew calls, with 1,000 renewals each.
const batchCallers = 8

// batchRenewers keep many leases alive: etcd with a call for each, leasenode in batches.
func (s *sessions) batchRenewers() []system {
	batch := s.leasenodeWork(leasenode, func(ctx context.Context, l *client.Leasenode) (rounds, error) {
		return same(l.BatchRenew(ctx, batchCallers))
	})
	batch.clients = batchCallers
	batch.units = lease.MaxBatchRenew
	return []system{
		s.etcdWork(etcd, func(ctx context.Context, e *client.Etcd) (rounds, error) {
			return same(e.KeepAlive(ctx, s.callers))
		}),
		batch,
	}
}

// maxWaiterClients limits the clients that waiters share. Each represents a separate process.
const maxWaiterClients = 64

// waiters hand one key over among the callers, in a new session.
func waiters(clusters Clusters, opened *closers, callers int) []system {
	clients := min(callers, maxWaiterClients)
	return []system{
		{name: etcd, prepare: func(ctx context.Context) (rounds, error) {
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
		leasenodeWaiters(leasenode, clusters, opened, clients),
		leasenodeWaiters(leasenodeWAL, clusters, opened, clients),
	}
}

func leasenodeWaiters(at systemName, clusters Clusters, opened *closers, clients int) system {
	return system{name: at, prepare: func(context.Context) (rounds, error) {
		l, err := client.DialLeasenode(clusters.of(at).Target(), clients)
		if err != nil {
			return nil, err
		}
		opened.add(l)
		return func() measure.Call { return l.Handoff() }, nil
	}}
}
