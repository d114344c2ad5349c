// Package backup saves and verifies backup files, and restores them into a new cluster. It
// implements "leasenode backup", except for flags and output.
//
// Package fsm defines the file format and applies the restore steps.
package backup
