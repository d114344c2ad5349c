// Package inspect verifies the data directories of stopped nodes. It implements "leasenode check",
// except for flags and output.
//
// [Dirs] reads each directory's identity, log, vote and snapshots, rebuilds the state as the node
// would at startup, and verifies every record. It compares multiple directories at their latest
// common log entry. It never modifies a directory: files that need write access are copied first.
//
// A node's identity file names the node and its cluster, and records what the node knows about the other
// members. The state is the result of applying the raft log to a snapshot, and a digest is a hash of that state.
//
// A defect in a directory is a [Problem]: it is added to the report, and the check continues. A function returns
// an error only if the check itself cannot run.
//
// node.go reads one directory, replay.go rebuilds the state, compare.go compares nodes, and
// result.go defines the JSON report.
//
// The API of this package is unstable and may change in any release.
package inspect
