package memdir

import "syscall"

// inMemory returns an in-memory file system, and whether it has enough space for parallel tests.
// Containers often provide only 64 MiB.
func inMemory() (root string, ok bool) {
	const (
		shm     = "/dev/shm"
		minFree = 1 << 30
	)
	var fs syscall.Statfs_t
	if err := syscall.Statfs(shm, &fs); err != nil {
		return shm, false
	}
	return shm, fs.Bavail*uint64(fs.Bsize) >= minFree
}
