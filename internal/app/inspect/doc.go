// Package inspect verifies the data directories of stopped nodes: it is "leasenode check"
// without its flags and tables.
//
// [Dirs] reads the identity, the log, the vote and the snapshots of each directory, builds
// the state that a start would build, and verifies every record. Several directories are
// compared at the latest log entry that all have. It changes nothing in them: what a node
// would write to is copied to a temporary directory.
//
// Start reading at Dirs. node.go has the report of one directory, replay.go builds the
// state, compare.go compares several, and result.go has the result, whose JSON scripts rely
// on.
package inspect
