//go:build linux || darwin || freebsd

package storage

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// lockShared takes a shared lock on the file that bbolt locks exclusively. Closing the file
// releases it.
func lockShared(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return &inUseError{f.Name()}
	}
	if err != nil {
		return &os.PathError{Op: "flock", Path: f.Name(), Err: err}
	}
	return nil
}
