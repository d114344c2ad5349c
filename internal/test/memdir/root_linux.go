package memdir

import "syscall"

// inMemory returns a file system in memory, and whether it has room for all tests that run at a
// time. That of a container often has 64 MiB only.
func inMemory() (root string, ok bool) {
	const shm, room = "/dev/shm", 1 << 30
	var fs syscall.Statfs_t
	return shm, syscall.Statfs(shm, &fs) == nil && fs.Bavail*uint64(fs.Bsize) >= room
}
