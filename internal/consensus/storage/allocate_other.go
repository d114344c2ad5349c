//go:build !linux

package storage

import "os"

// allocate extends f to size bytes, and allocates disk space for all of them.
func allocate(f *os.File, size int64) error { return fill(f, size) }
