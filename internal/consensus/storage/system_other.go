//go:build !linux && !darwin && !freebsd

package storage

import (
	"math"
	"os"
)

// freeBytes is not implemented on this system: the disk never counts as full.
func freeBytes(string) (uint64, error) { return math.MaxUint64, nil }

// lockShared does nothing on this system: the node's own lock on the directory must be enough.
func lockShared(*os.File) error { return nil }
