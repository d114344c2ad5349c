package node

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
)

// This file is the step of the startup in which a node finds its cluster; see join. A node with data reads its
// membership from n.identity, a file in the data directory. A node without data waits for an operator, who either
// creates a new cluster ("leasenode init") or adds the node to an existing one ("leasenode member add"). Package
// peer implements both protocols, over the peer port n.port.

// Init creates the cluster of [Config.Cluster], unless it exists, like "leasenode init". After a loss of
// all data, the new cluster reuses epochs, unless req.EpochFloor is above them. So a program that calls it on every
// start sets that to the time in microseconds, with req.AnyExistingFloor.
//
// It returns [lease.ErrUnavailable] until all initial members are waiting in [Node.Enter]. That
// and [lease.ErrOutcomeUnknown] are safe to retry; [*lease.InitError] and [*lease.InvalidError]
// are final.
func (n *Node) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if err := n.cannotInit.Load(); err != nil {
		return lease.InitResult{}, err
	}
	return n.port.Init(ctx, req)
}

// bootstrap waits until an operator has initialized the cluster.
func (n *Node) bootstrap(ctx context.Context) (peer.Membership, error) {
	n.deps.Logger.Info("the data directory is empty; waiting for an operator",
		"new_cluster", "leasenode init",
		"lost_disk", "leasenode member replace "+n.cfg.ID,
		"new_member", "leasenode member add "+n.cfg.ID,
		"lost_cluster", "leasenode init --restore FILE")
	list := map[string]string{}
	for _, p := range n.cfg.Cluster {
		list[p.ID] = p.Addr
	}
	return peer.Bootstrap(ctx, n.port, peer.BootstrapConfig{List: list, Settings: n.cfg.settings()})
}

// join establishes the node's membership if necessary, then accepts connections from members.
func (n *Node) join(ctx context.Context) error {
	members := n.identity.Current()
	logMessage := "this node is a member of a cluster"
	if !members.Exists() {
		var err error
		members, logMessage, err = n.bootstrapOrJoin(ctx)
		if err != nil {
			return err
		}
	}
	n.deps.Logger.Info(logMessage,
		"cluster", members.ClusterID(),
		"members", strings.Join(members.Members.Names(), ","),
		"max_keys", n.identity.Settings.MaxKeys)
	if len(n.cfg.Cluster) > 0 {
		n.warnIgnoredFlags(n.identity.Settings)
	}
	n.port.Serve(members)
	return nil
}

// bootstrapOrJoin waits until a node without data is a member. It also returns a log message that says how it
// became one.
//
// The node waits for "leasenode init", except in three cases, in which it waits to be added to an existing
// cluster. It then stores the reason in n.cannotInit, which Init returns to an operator who tries anyway.
func (n *Node) bootstrapOrJoin(ctx context.Context) (peer.Membership, string, error) {
	const addedMessage = "this node was added to a cluster"
	if err := storage.CheckSpace(storage.Config{Dir: n.cfg.DataDir, Free: n.deps.FreeSpace}); err != nil {
		return peer.Membership{}, "", err
	}
	defer n.cannotInit.Store(nil)

	joinAdvice := fmt.Sprintf(`node %q is waiting to join an existing cluster: `+
		`run "leasenode member replace %[1]s" if it lost its data, otherwise "leasenode member add %[1]s"; `+
		`if a majority of the nodes have lost their data, %[2]s`,
		n.cfg.ID, peer.QuorumLossAdvice)
	// Case 1: the node was started with --join.
	if len(n.cfg.Join) > 0 {
		n.cannotInit.Store(&lease.InitError{Problem: joinAdvice})
		members, err := peer.Join(ctx, n.port, peer.Membership{})
		return members, addedMessage, err
	}

	// Case 2: --cluster cannot create a cluster, for example because it does not list this node. The nodes that it
	// lists may have a cluster already.
	if err := n.cfg.validateInitialMembers(); err != nil {
		listsOnlyThisNode := len(n.cfg.Cluster) == 1 && n.cfg.Cluster[0].ID == n.cfg.ID
		if listsOnlyThisNode { // there is nobody to join
			return peer.Membership{}, "", err
		}
		n.deps.Logger.Warn("this node can join a cluster, but cannot initialize one", "reason", err)
		n.cannotInit.Store(&lease.InitError{Problem: fmt.Sprintf("%v; %s", err, joinAdvice)})
		members, err := peer.Join(ctx, n.port, peer.Membership{})
		return members, addedMessage, err
	}

	members, err := n.bootstrap(ctx)
	existsErr, clusterExists := errors.AsType[*peer.ClusterExistsError](err)
	if !clusterExists {
		return members, "the cluster is initialized", err
	}

	// Case 3: the other initial members already have a cluster, as after this node has lost its disk.
	n.cannotInit.Store(&lease.InitError{
		Problem: existsErr.Error() + "; for a separate cluster, list none of that one's nodes in --cluster",
	})
	members, err = peer.Join(ctx, n.port, existsErr.Members)
	return members, addedMessage, err
}

// joining reports whether the node is waiting to be added to a cluster.
func (n *Node) joining() bool { return n.cannotInit.Load() != nil }

// warnIgnoredFlags warns of flags, such as --max-keys, that differ from the settings with which the cluster was
// created. Changing such a flag has no effect.
func (n *Node) warnIgnoredFlags(initial fsm.Settings) {
	for _, d := range n.cfg.settings().Differences(initial) {
		n.deps.Logger.Warn("ignoring a flag that applies only at bootstrap and differs from the initial value",
			"flag", "--"+d.Name, "value", d.Own, "initial_value", d.Others)
	}
}
