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
