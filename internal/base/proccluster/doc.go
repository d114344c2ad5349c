// Package proccluster runs nodes as processes of their own: it starts, signals, stops and
// kills them, waits for their end, and reads their logs.
//
// "leasenode dev", the tests of crashes, the chaos harness and the benchmarks are built on
// it. Each has a cluster of its own kind; the one for tests is package clustertest.
//
// No process outlives its parent. On Linux, the kernel kills it. On other systems, a node
// stops when the pipe to its parent is closed.
package proccluster
