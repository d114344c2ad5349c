//go:build unix

package local

import (
	"io/fs"
	"os"
	"syscall"
)

// isOwnDirectory reports whether entry is a directory of this process's user. Another user could have
// filled one with links to this user's files.
func isOwnDirectory(entry fs.DirEntry) bool {
	info, err := entry.Info()
	if err != nil || !info.IsDir() {
		return false
	}
	owner := info.Sys().(*syscall.Stat_t).Uid
	return int(owner) == os.Geteuid()
}

// isOwnFile reports whether path is the only name of a file. With a link, erasing it would destroy a file elsewhere.
func isOwnFile(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() && info.Sys().(*syscall.Stat_t).Nlink == 1
}

// isLocked reports whether a byte of a file has a POSIX lock.
func isLocked(file *os.File, offset int64) bool {
	conn, err := file.SyscallConn()
	if err != nil {
		return false
	}
	lock := syscall.Flock_t{Type: syscall.F_WRLCK, Start: offset, Len: 1}
	closedErr := conn.Control(func(fd uintptr) { err = syscall.FcntlFlock(fd, testLock, &lock) })
	return closedErr == nil && err == nil && lock.Type != syscall.F_UNLCK
}
