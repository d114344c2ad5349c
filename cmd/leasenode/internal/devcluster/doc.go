// Package devcluster implements "leasenode dev": a local cluster with one process per node.
//
// [Run] starts the nodes, reports their exits, and serves [Restart], [Add] and [Advance] requests
// from other processes. The nodes stop when Run returns or its process is killed.
//
// Error messages refer to the flags of "leasenode dev". Start reading at Run. plan.go assigns
// directories and arguments, ports.go chooses ports, and layout.go manages the cluster directory.
package devcluster
