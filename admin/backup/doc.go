// Package backup saves and verifies backup files, and restores them into a new cluster. It
// implements "leasenode backup", except for flags and output.
//
// Package fsm defines the file format and applies the restore steps.
//
// The API of this package is unstable and may change in any release.
package backup
