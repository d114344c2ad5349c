//go:build unix

package local

import (
	"io/fs"
	"math"
	"os"
	"syscall"
)

// isOwnDirectory excludes what another user could have filled with links to this user's files.
func isOwnDirectory(entry fs.DirEntry) bool {
	info, err := entry.Info()
	return err == nil && info.IsDir() && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
}

// MaxDescriptors returns how many files the process may have open.
func MaxDescriptors() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32
	}
	return int(min(limit.Cur, math.MaxInt32))
}
