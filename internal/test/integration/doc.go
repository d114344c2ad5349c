// Package integration tests whole nodes in one process, with real Raft, bbolt and gRPC. Tests that
// kill processes are in crashtest.
package integration
