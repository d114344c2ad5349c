//go:build !linux && !darwin && !freebsd

package storage

import "os"

// lockShared does nothing on this system: the node's own lock on the directory must be enough.
func lockShared(*os.File) error { return nil }
