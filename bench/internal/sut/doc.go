// Package sut starts, probes, kills and restarts three-member clusters of etcd, leasenode and
// ZooKeeper, with default settings and fsync enabled. Start reading at [Cluster].
package sut
