// Package proccluster runs nodes as child processes and reads their logs. It is used by "leasenode
// dev", crash tests, chaos tests and benchmarks.
//
// On Linux, the kernel kills a child when its parent dies. On other Unix systems, a node exits when
// the pipe to its parent closes.
package proccluster
