package local

import (
	"os"

	"golang.org/x/sys/unix"
)

// freeBlocks makes a file read as zeros, and frees its space. Its size stays, so a mapping of it remains valid.
func freeBlocks(file *os.File) {
	if info, err := file.Stat(); err == nil {
		// Not every file system can. The space is then freed when the application closes the file.
		_ = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, info.Size())
	}
}
