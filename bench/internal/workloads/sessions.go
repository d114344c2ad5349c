package workloads

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/client"
)

// sessions holds the lazily opened clients of one concurrency level. Either all of its systems
// use TLS, or none does.
type sessions struct {
	clusters Clusters
	callers  int
	opened   *closers

	etcd      *client.Etcd
	zooKeeper *client.ZooKeeper

	leasenode, leasenodeWAL *client.Leasenode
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

// open returns *session, which it dials on first use.
func open[S interface {
	comparable
	io.Closer
}](s *sessions, session *S, dial func() (S, error)) (S, error) {
	var none S
	if *session != none {
		return *session, nil
	}
	made, err := dial()
	if err != nil {
		return none, err
	}
	*session = made
	s.opened.add(made)
	return made, nil
}

func (s *sessions) toEtcd(at systemName) (*client.Etcd, error) {
	return open(s, &s.etcd, func() (*client.Etcd, error) {
		return client.DialEtcd(s.clusters.of(at).Target(), min(s.callers, client.Connections))
	})
}

func (s *sessions) toLeasenode(at systemName) (*client.Leasenode, error) {
	session := &s.leasenode
	if at == leasenodeWAL {
		session = &s.leasenodeWAL
	}
	return open(s, session, func() (*client.Leasenode, error) {
		return client.DialLeasenode(s.clusters.of(at).Target(), min(s.callers, client.Connections))
	})
}

// toZooKeeper connects the first session to the leader, to match leasenode's clients.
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
