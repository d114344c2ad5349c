//go:build unix

package dirowner

import (
	"io/fs"
	"syscall"
)

func accessOf(info fs.FileInfo) access {
	stat := info.Sys().(*syscall.Stat_t)
	return access{uid: int(stat.Uid), gid: int(stat.Gid), mode: info.Mode()}
}
