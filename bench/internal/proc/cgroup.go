package proc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// Cgroup is the directory of a control group, which limits CPU time as a container does.
type Cgroup string

// NewCgroup creates a group whose processes may use the given number of cores in each period. The caller must
// remove it.
func NewCgroup(cores float64, period time.Duration) (Cgroup, error) {
	periodMicros := period.Microseconds()
	quotaMicros := int64(cores * float64(periodMicros))
	parent := "/sys/fs/cgroup/cpu"
	settings := [][2]string{
		{"cpu.cfs_period_us", fmt.Sprint(periodMicros)},
		{"cpu.cfs_quota_us", fmt.Sprint(quotaMicros)},
	}
	if _, err := os.Stat(parent); err != nil { // version 2
		parent = "/sys/fs/cgroup"
		settings = [][2]string{{"cpu.max", fmt.Sprint(quotaMicros, periodMicros)}}
	}
	dir, err := os.MkdirTemp(parent, "leasenode-bench-")
	if err != nil {
		return "", fmt.Errorf("create a cgroup, which needs root: %w", err)
	}
	for _, s := range settings {
		if err := os.WriteFile(filepath.Join(dir, s[0]), []byte(s[1]), 0o600); err != nil {
			return "", errors.Join(err, os.Remove(dir))
		}
	}
	return Cgroup(dir), nil
}

// Prefix returns the words that make a command run in c.
func (c Cgroup) Prefix() []string {
	return []string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, string(c)}
}

// Remove waits for the killed processes to leave c, and removes it.
func (c Cgroup) Remove() error {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := os.Remove(string(c))
		if !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
	}
}
