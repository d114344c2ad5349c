// Package cluster runs a local cluster of real processes as a [faults.Target].
//
// The harness, the program that runs a chaos test, uses it to inject faults.
//
// All traffic passes through TCP proxies of package faultynet, which inject the network faults. They have
// nothing to do with "leasenode proxy". Every directed pair of nodes has its own proxy, and each node
// advertises a proxy as its client address.
//
// Nodes are numbered from 0, and named n1, n2 and so on. In the cluster's directory, n1 is that node's data
// directory, and n1.log is its log across restarts.
//
// Nodes run either an unmodified leasenode or chaosnode, which also supports clock and disk faults.
//
// No node outlives [Cluster.Close] or the harness. Where the operating system does not enforce
// that, nodes exit when they detect that the harness is gone, unless they are paused.
package cluster
