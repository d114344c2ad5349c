package workloads

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/client"
)

// sessions has the connections to each system, here called sessions, for workloads with the same number of
// callers. A session is opened when a workload first needs it, and is then reused.
//
// Runs with and without TLS need separate values of this type: s.etcd, for example, caches whichever was dialed first.
type sessions struct {
	clusters Clusters
	callers  int
	opened   *closers

	etcd      *client.Etcd
	zooKeeper *client.ZooKeeper
	leasenode *client.Leasenode
}

// closers collects sessions to close.
type closers struct{ all []io.Closer }

func (c *closers) add(one io.Closer) { c.all = append(c.all, one) }

func (c *closers) close() error {
	var err error
	for _, one := range c.all {
		err = errors.Join(err, one.Close())
	}
	c.all = nil
	return err
}

// open returns the connection that is cached in *session, a field such as s.etcd. On first use, it calls dial() to fill
// that field, and registers the result to be closed.
func open[S interface {
	comparable
	io.Closer
}](s *sessions, session *S, dial func() (S, error)) (S, error) {
	var none S
	if *session != none {
		return *session, nil
	}
	dialed, err := dial()
	if err != nil {
		return none, err
	}
	*session = dialed
	s.opened.add(dialed)
	return dialed, nil
}

func (s *sessions) toEtcd(name systemName) (*client.Etcd, error) {
	return open(s, &s.etcd, func() (*client.Etcd, error) {
		return client.DialEtcd(s.clusters.of(name).Target(), min(s.callers, client.Connections))
	})
}

func (s *sessions) toLeasenode(name systemName) (*client.Leasenode, error) {
	return open(s, &s.leasenode, func() (*client.Leasenode, error) {
		return client.DialLeasenode(s.clusters.of(name).Target(), min(s.callers, client.Connections))
	})
}

// toZooKeeper puts the leader's address first. A single caller then talks to the leader, as it does with
// leasenode.
func (s *sessions) toZooKeeper(ctx context.Context) (*client.ZooKeeper, error) {
	return open(s, &s.zooKeeper, func() (*client.ZooKeeper, error) {
		leader, err := s.clusters.ZooKeeper.Leader(ctx)
		if err != nil {
			return nil, err
		}
		addrs := s.clusters.ZooKeeper.Addrs()
		leaderFirst := slices.Concat(addrs[leader:], addrs[:leader])
		return client.DialZooKeeper(ctx, leaderFirst, min(s.callers, client.MaxSessions))
	})
}
