package cluster

import "syscall"

// mountOptions leaves some space beyond a node's free-space reserve.
const mountOptions = "size=160m"

// mount mounts a tmpfs at dir. It requires root.
func mount(dir string) error { return syscall.Mount("tmpfs", dir, "tmpfs", 0, mountOptions) }

func unmount(dir string) error { return syscall.Unmount(dir, 0) }
