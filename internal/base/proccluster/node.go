package proccluster

import (
	"strconv"
	"strings"
)

// Node is a node that runs as a process.
type Node struct {
	ID string
	// DataDir is its data directory, and Log the file with its output.
	DataDir, Log string
	// PeerAddr and APIAddr serve peers and clients. MetricsAddr is optional.
	PeerAddr, APIAddr, MetricsAddr string
}

// NodeID returns the name of the node with an index: n1, n2 and so on.
func NodeID(index int) string { return "n" + strconv.Itoa(index+1) }

// ClusterFlag returns the value of --cluster for a cluster of nodes.
func ClusterFlag(nodes []Node) string {
	var items []string
	for _, n := range nodes {
		items = append(items, n.ID+"="+n.PeerAddr)
	}
	return strings.Join(items, ",")
}

// ServeArgs returns the arguments of "leasenode serve" for the node, with more flags. cluster
// comes from [ClusterFlag].
func (n Node) ServeArgs(cluster string, flags ...string) []string {
	return n.serveArgs("--cluster", cluster, flags)
}

// JoinArgs returns the arguments of "leasenode serve" for a node that joins a cluster with
// members.
func (n Node) JoinArgs(members []Node, flags ...string) []string {
	var addrs []string
	for _, m := range members {
		addrs = append(addrs, m.PeerAddr)
	}
	return n.serveArgs("--join", strings.Join(addrs, ","), flags)
}

func (n Node) serveArgs(flag, value string, flags []string) []string {
	args := []string{
		"serve", "--id", n.ID, "--data-dir", n.DataDir,
		"--peer-addr", n.PeerAddr, "--api-addr", n.APIAddr, flag, value,
	}
	if n.MetricsAddr != "" {
		args = append(args, "--metrics-addr", n.MetricsAddr)
	}
	return append(args, flags...)
}
