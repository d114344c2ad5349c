package sut

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
)

// StartEtcd starts three etcd members and waits until they are ready. It re-executes the current
// binary, which must dispatch to [etcdmember.Run].
func StartEtcd(ctx context.Context, home Home) (*Cluster, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("start etcd: %w", err)
	}
	c, places, err := home.newCluster("etcd")
	if err != nil {
		return nil, err
	}

	var list []string
	for _, m := range places {
		list = append(list, m.name+"="+c.url(m.peer))
	}
	c.version = etcdmember.Version()
	c.probe = c.probeEtcd
	for _, m := range places {
		c.addrs = append(c.addrs, m.client)
		member := etcdmember.Member{
			Name:         m.name,
			DataDir:      filepath.Join(m.dir, "data"),
			ClientAddr:   m.client,
			PeerAddr:     m.peer,
			Cluster:      strings.Join(list, ","),
			TLS:          c.tls,
			ClientListen: m.clientListen,
			PeerListen:   m.peerListen,

			ElectionTimeout: home.EtcdElectionTimeout,
		}
		c.commands = append(c.commands, m.command("etcd member", self, member.Args()...))
	}
	return c.start(ctx)
}

// probeEtcd returns the role of the member at addr. It fails unless the member serves a linearizable read.
func (c *Cluster) probeEtcd(ctx context.Context, addr string) (role, error) {
	client, err := c.Target().Only(addr).Etcd()
	if err != nil {
		return follows, err
	}
	defer func() { _ = client.Close() }()
	status, err := client.Status(ctx, addr)
	if err != nil {
		return follows, err
	}
	if _, err := client.Get(ctx, "probe"); err != nil {
		return follows, err
	}
	if status.Leader == status.Header.GetMemberId() {
		return leads, nil
	}
	return follows, nil
}
