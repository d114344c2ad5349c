package storage

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// syncData makes the content of f durable, with whatever metadata is needed to read it.
func syncData(f *os.File) error {
	for {
		err := unix.Fdatasync(int(f.Fd()))
		if !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}

// dropCache removes a synced file from the page cache. Reading or writing it as a whole has put it there in large units,
// of which the kernel would then go through a whole one for each small write.
func dropCache(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }
