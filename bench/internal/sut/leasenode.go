package sut

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

// maxKeys is enough for everything a run can acquire.
const maxKeys = "10000000"

// Leasenode configures a leasenode cluster.
type Leasenode struct {
	Binary string
}

// StartLeasenode starts three nodes and returns when they are ready.
func StartLeasenode(ctx context.Context, home Home, l Leasenode) (*Cluster, error) {
	binary, err := filepath.Abs(l.Binary)
	if err != nil {
		return nil, fmt.Errorf("start leasenode: %w", err)
	}
	version, err := exec.CommandContext(ctx, binary, "version").Output()
	if err != nil {
		return nil, fmt.Errorf("get version of %s: %w", binary, err)
	}

	// places has each member's directory and addresses.
	c, places, err := home.newCluster("leasenode")
	if err != nil {
		return nil, err
	}
	c.name = "leasenode"
	c.version = strings.Join(strings.Fields(string(version)), " ")
	c.probe = c.probeLeasenode
	flags := []string{"--max-keys", maxKeys}

	if c.tls.Set() {
		for _, prefix := range []string{"--tls-", "--peer-tls-"} {
			flags = append(flags, prefix+"cert", c.tls.Cert, prefix+"key", c.tls.Key, prefix+"ca", c.tls.CA)
		}
	} else if home.Hosts != nil {
		flags = append(flags, "--allow-unauthenticated") // only the loopback interface needs no authentication
	}
	var nodes []proccluster.Node
	for _, m := range places {
		nodes = append(nodes, proccluster.Node{
			ID:          m.name,
			DataDir:     filepath.Join(m.dir, "data"),
			PeerAddr:    m.peer,
			APIAddr:     m.client,
			MetricsAddr: m.election, // a spare address: only ZooKeeper needs one for elections
		})
	}

	for i, n := range nodes {
		c.addrs = append(c.addrs, n.APIAddr)
		c.metrics = append(c.metrics, c.url(n.MetricsAddr)+"/metrics")
		args := n.ServeArgs(proccluster.ClusterFlag(nodes), flags...)
		args = append(args, "--api-listen", places[i].clientListen, "--peer-listen", places[i].peerListen)
		c.commands = append(c.commands, places[i].command("leasenode", binary, args...))
	}
	c.initialize = c.initLeasenode
	return c.start(ctx)
}

// initLeasenode bootstraps the cluster, as "leasenode init" does.
func (c *Cluster) initLeasenode(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	operator, err := c.Target().Leasenode()
	if err != nil {
		return err
	}
	err = c.current().Init(ctx, operator)
	return errors.Join(err, operator.Close())
}

// probeLeasenode returns the role of the node at addr. It fails unless the node is healthy and serves a
// linearizable read.
func (c *Cluster) probeLeasenode(ctx context.Context, addr string) (role, error) {
	client, err := c.Target().Only(addr).Leasenode(client.WithFixedEndpoints())
	if err != nil {
		return follows, err
	}
	defer func() { _ = client.Close() }()
	status, err := client.Status(ctx)
	if err != nil {
		return follows, err
	}

	if _, err := client.Get(ctx, lease.GetRequest{Key: "probe"}); err != nil {
		return follows, err
	}
	for _, m := range status.Members {
		switch {
		case m.APIAddr != addr: // another node
		case !m.Healthy:
			return follows, errors.New("node is unhealthy")
		case m.ID == status.Leader:
			return leads, nil
		}
	}
	return follows, nil
}
