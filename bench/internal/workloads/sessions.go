package workloads

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// sessions has the connections to each system, here called sessions, for workloads with the same number of
// callers. A session is opened when a workload first needs it, and is then reused.
//
// Runs with and without TLS need separate values of this type: s.etcd, for example, caches whichever was dialed first.
type sessions struct {
	clusters Clusters
	callers  int
	at       placement
	// clients is how many clients the callers share at most; 0 means the usual number for each system.
	clients int
	// sameKeysAs, if set, has connected to every system before. New keys are then mixed with its keys.
	sameKeysAs *sessions
	opened     *closers

	etcd      *client.Etcd
	zooKeeper *client.ZooKeeper
	leasenode *client.Leasenode
}

// placement says which members the clients connect to.
type placement uint8

const (
	anyMember placement = iota // the clients know all members
	atLeader
	atFollower
)

func followerOf(cluster *sut.Cluster, leader int) int { return (leader + 1) % len(cluster.Addrs()) }

// closers collects sessions to close.
type closers struct{ all []io.Closer }

func (c *closers) add(one io.Closer) { c.all = append(c.all, one) }

func (c *closers) close() error {
	var err error
	for _, one := range slices.Backward(c.all) { // watches end before their clients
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

// target returns how the clients reach the named system. It puts the leader's address first, so that a single caller
// talks to ZooKeeper's leader, as it does with leasenode.
func (s *sessions) target(ctx context.Context, name systemName) (client.Target, error) {
	cluster := s.clusters.of(name)
	leader, err := cluster.AwaitLeader(ctx)
	target := cluster.Target()
	target.OrderedKeys = s.clusters.OrderedKeys
	target.Fixed = s.at != anyMember
	switch addrs := cluster.Addrs(); {
	case s.at == atLeader:
		target = target.Only(addrs[leader])
	case s.at == atFollower:
		target = target.Only(addrs[followerOf(cluster, leader)])
	case name == zooKeeper:
		target.Addrs = slices.Concat(addrs[leader:], addrs[:leader])
	}
	return target, err
}

func (s *sessions) clientCount(usual int) int { return min(s.callers, cmp.Or(s.clients, usual)) }

func (s *sessions) toEtcd(ctx context.Context, name systemName) (*client.Etcd, error) {
	return open(s, &s.etcd, func() (*client.Etcd, error) {
		target, err := s.target(ctx, name)
		if err != nil {
			return nil, err
		}
		e, err := client.DialEtcd(target, s.clientCount(client.Connections))
		if err == nil && s.sameKeysAs != nil {
			e.ContinueKeys(s.sameKeysAs.etcd)
		}
		return e, err
	})
}

func (s *sessions) toLeasenode(ctx context.Context, name systemName) (*client.Leasenode, error) {
	return open(s, &s.leasenode, func() (*client.Leasenode, error) {
		target, err := s.target(ctx, name)
		if err != nil {
			return nil, err
		}
		l, err := client.DialLeasenode(target, s.clientCount(client.Connections))
		if err == nil && s.sameKeysAs != nil {
			l.ContinueKeys(s.sameKeysAs.leasenode)
		}
		return l, err
	})
}

func (s *sessions) toZooKeeper(ctx context.Context) (*client.ZooKeeper, error) {
	return open(s, &s.zooKeeper, func() (*client.ZooKeeper, error) {
		target, err := s.target(ctx, zooKeeper)
		if err != nil {
			return nil, err
		}
		z, err := client.DialZooKeeper(ctx, target, s.clientCount(client.MaxSessions))
		if err == nil && s.sameKeysAs != nil {
			z.ContinueKeys(s.sameKeysAs.zooKeeper)
		}
		return z, err
	})
}
