package lease

import "fmt"

// WrongClusterError rejects a request that reached a node of another cluster. It wraps
// [ErrUnavailable]: nothing was done, and another endpoint may lead to the expected cluster.
type WrongClusterError struct {
	// Expected is the client's cluster ID, and Actual the node's.
	Expected, Actual string
	// Successor reports that Actual was restored from Expected, directly or through other restores.
	Successor bool
}

func (e *WrongClusterError) Error() string {
	advice := "check the endpoints; if the cluster was replaced on purpose, restart the client without the old ID"
	if e.Successor {
		advice = "it was restored from that cluster, so retry with the new ID"
	}
	return fmt.Sprintf("the node belongs to cluster %s, but the client expects cluster %s: %s",
		e.Actual, e.Expected, advice)
}

func (e *WrongClusterError) Unwrap() error { return ErrUnavailable }

// Code returns [CodeWrongCluster].
func (e *WrongClusterError) Code() Code { return CodeWrongCluster }

// RolledBackError reports that a client has detected the loss of acknowledged state, so that its
// cluster may grant epochs twice. A mutation that fails with it may have been applied.
type RolledBackError struct {
	ClusterID string
	// Seen is a log index that the cluster reported, and Index the lower one that it reported later.
	Seen, Index uint64
}

func (e *RolledBackError) Error() string {
	return fmt.Sprintf("cluster %s was rolled back from log index %d to %d, and may grant epochs twice: "+
		"save a backup, and restore it into a new cluster (leasenode init --restore)",
		e.ClusterID, e.Seen, e.Index)
}

// Code returns [CodeRolledBack].
func (e *RolledBackError) Code() Code { return CodeRolledBack }
