// Package failovertest runs the recipes for leader election, as the guides show them, on two hosts.
// It partitions, pauses or terminates the leader, and checks that it does not act after its successor.
//
// The hosts are network namespaces, so the tests need Linux, and root or user namespaces.
package failovertest
