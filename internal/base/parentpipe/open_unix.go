//go:build unix

package parentpipe

import (
	"fmt"
	"os"
	"syscall"
)

func supported() error { return nil }

// Open opens an inherited pipe in non-blocking mode, so that Close interrupts Read.
func Open(fd uintptr) (*os.File, error) {
	if err := syscall.SetNonblock(int(fd), true); err != nil {
		return nil, fmt.Errorf("set file descriptor %d to non-blocking: %w", fd, err)
	}
	return os.NewFile(fd, "inherited pipe"), nil
}
