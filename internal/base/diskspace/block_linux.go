package diskspace

import "syscall"

// blockBytes returns the unit of the counts. Bsize is only the best size for a transfer, which on virtiofs is 256 times
// as much.
func blockBytes(s *syscall.Statfs_t) uint64 { return uint64(s.Frsize) }
