// Package backup saves and verifies backup files, and restores them into a new cluster. It
// implements "leasenode backup", except for flags and output.
//
// Use it to automate backups and restores from Go. Its API is unstable and may change in any
// release.
//
// Package fsm defines the file format and applies the restore steps.
package backup
