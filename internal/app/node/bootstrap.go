package node

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// Init creates the cluster of [Config.Cluster], unless it exists. See [peer.Port.Init].
func (n *Node) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if n.joining.Load() {
		return lease.InitResult{}, &lease.InitError{Problem: fmt.Sprintf(`node %q waits to join an existing cluster: run "leasenode member replace %[1]s" if it has lost its data, or else "leasenode member add %[1]s"`, n.cfg.ID)}
	}
	return n.port.Init(ctx, req)
}

// found waits until an operator has initialized the cluster.
func (n *Node) found(ctx context.Context) (peer.Membership, error) {
	if err := n.cfg.validFounders(); err != nil {
		return peer.Membership{}, err
	}
	n.parts.Logger.Info("the data directory is empty; waiting for an operator",
		"new_cluster", "leasenode init",
		"lost_disk", "leasenode member replace "+n.cfg.ID,
		"new_member", "restart with --join, then leasenode member add "+n.cfg.ID,
		"lost_cluster", "keep clients away, then leasenode init and leasenode backup restore")
	list := map[string]string{}
	for _, p := range n.cfg.Cluster {
		list[p.ID] = p.Addr
	}
	return peer.Bootstrap(ctx, n.port, peer.BootstrapConfig{List: list, Settings: n.cfg.settings()})
}
