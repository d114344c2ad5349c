//go:build !linux && !darwin && !freebsd

package wal

import "os"

// lockExclusive does nothing on this system: the node's own lock on the directory must be
// enough.
func lockExclusive(*os.File) error { return nil }

// lockShared does nothing on this system: the node's own lock on the directory must be enough.
func lockShared(*os.File) error { return nil }
