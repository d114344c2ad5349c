// Package integration tests whole nodes in one process, with real Raft, bbolt and gRPC. Tests that
// kill processes are in crashtest.
//
// A test runs in synctest.Test, on the fake clock and a network in memory, so the machine's speed cannot change its
// result. Subtests go outside of synctest.Test, each with its own cluster. The fake clock stops while a goroutine waits
// for a mutex, so a test must block a node with a channel. It also stops while requests follow each other without a
// pause, so a loop of requests must sleep.
package integration
