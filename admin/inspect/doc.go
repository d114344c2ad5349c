// Package inspect verifies the data directories of stopped nodes. It implements "leasenode check",
// except for flags and output.
//
// [Dirs] reads each directory's identity, log, vote and snapshots, rebuilds the state as the node
// would at startup, and verifies every record. It compares multiple directories at their latest
// common log entry. It never modifies a directory: files that need write access are copied first.
//
// node.go reads one directory, replay.go rebuilds the state, compare.go compares nodes, and
// result.go defines the JSON report.
//
// The API of this package is unstable and may change in any release.
package inspect
