package memdir

import "syscall"

// inMemory returns an in-memory file system, and whether it has enough space for parallel tests.
// Containers often provide only 64 MiB.
func inMemory() (root string, ok bool) {
	const shm, minFree = "/dev/shm", 1 << 30
	var fs syscall.Statfs_t
	return shm, syscall.Statfs(shm, &fs) == nil && fs.Bavail*uint64(fs.Bsize) >= minFree
}
