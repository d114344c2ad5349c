//go:build linux || darwin || freebsd

package diskspace

import (
	"os"
	"syscall"
)

func measure(path string) (Space, error) {
	var s syscall.Statfs_t
	if err := syscall.Statfs(path, &s); err != nil {
		return Space{}, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	return spaceOf(&s), nil
}

func spaceOf(s *syscall.Statfs_t) Space {
	available := uint64(max(0, s.Bavail)) // on FreeBSD, it is negative while root uses its reserve
	return Space{Free: available * blockBytes(s), Total: s.Blocks * blockBytes(s)}
}
