// Package backup saves backups to files, verifies them, and restores them into a new cluster. It is
// what "leasenode backup" does, without its flags and its output.
//
// Package fsm has the format of the files and the rules of a restore. cmd/leasenode imports this
// package. It imports fsm and lease.
package backup
