//go:build unix

package local

import (
	"io/fs"
	"os"
	"syscall"
)

// isOwnDirectory excludes what another user could have filled with links to this user's files.
func isOwnDirectory(entry fs.DirEntry) bool {
	info, err := entry.Info()
	return err == nil && info.IsDir() && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
}
