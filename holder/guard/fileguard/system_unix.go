//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package fileguard

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// tryLock tries to lock f exclusively without blocking. Closing f releases the lock.
func tryLock(f *os.File) (bool, error) {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) || errors.Is(err, unix.EINTR) {
		return false, nil
	}
	if err != nil {
		return false, &os.PathError{Op: "flock", Path: f.Name(), Err: err}
	}
	return true, nil
}
