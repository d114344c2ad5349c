package tenants

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// cgroup is the directory of a control group, which limits CPU time as a container does.
type cgroup string

func newCgroup(cores float64) (cgroup, error) {
	const periodMicroseconds = 100_000 // the kernel's default
	parent, quotaFile := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat(parent); err != nil { // version 2
		parent, quotaFile = "/sys/fs/cgroup", "cpu.max"
	}
	dir, err := os.MkdirTemp(parent, "leasenode-bench-")
	if err != nil {
		return "", fmt.Errorf("create a cgroup, which needs root: %w", err)
	}
	quota := fmt.Append(nil, int(cores*periodMicroseconds))
	if err := os.WriteFile(filepath.Join(dir, quotaFile), quota, 0o600); err != nil {
		return "", errors.Join(err, os.Remove(dir))
	}
	return cgroup(dir), nil
}

// prefix returns the words that make a command run in c.
func (c cgroup) prefix() []string {
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, string(c)}
}

// remove waits for the killed processes to leave c.
func (c cgroup) remove() error {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := os.Remove(string(c))
		if !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
	}
}
