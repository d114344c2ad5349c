package local

import (
	"os"
	"syscall"
)

// changeTime returns when the file or its metadata last changed, in nanoseconds.
func changeTime(info os.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Ctim.Nano() }
