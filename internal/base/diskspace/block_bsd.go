//go:build darwin || freebsd

package diskspace

import "syscall"

func blockBytes(s *syscall.Statfs_t) uint64 { return uint64(s.Bsize) }
