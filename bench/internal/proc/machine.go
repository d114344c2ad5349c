package proc

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Machine describes the benchmark host.
type Machine struct {
	CPU      string
	Cores    int
	MemoryMB int64
	Kernel   string
}

func (m Machine) String() string {
	return fmt.Sprintf("%s, %d cores, %d MiB of memory, %s", m.CPU, m.Cores, m.MemoryMB, m.Kernel)
}

// ThisMachine describes the host, on a best-effort basis.
func ThisMachine() Machine {
	m := Machine{CPU: "unknown", Cores: runtime.NumCPU(), Kernel: "unknown"}
	if fs, err := procfs.NewDefaultFS(); err == nil {
		if cpus, err := fs.CPUInfo(); err == nil && len(cpus) > 0 {
			m.CPU = cmp.Or(cpus[0].ModelName, m.CPU)
		}
		if memory, err := fs.Meminfo(); err == nil && memory.MemTotalBytes != nil {
			m.MemoryMB = int64(*memory.MemTotalBytes >> 20)
		}
	}

	var name unix.Utsname
	if err := unix.Uname(&name); err == nil {
		// The rest of the release identifies the build, and can identify the host.
		version := regexp.MustCompile(`^\d+\.\d+`).Find(name.Release[:])
		m.Kernel = unix.ByteSliceToString(name.Sysname[:]) + " " + string(version)
	}
	return m
}

// SyncTimes measures how long it takes, in dir, to append 4 KiB to a file and
// fdatasync it: n times, in ascending order.
func SyncTimes(dir string, n int) (times []time.Duration, err error) {
	path := filepath.Join(dir, "fdatasync")
	file, err := os.Create(path)
	if err != nil {
		return nil, fmt.Errorf("measure fdatasync: %w", err)
	}
	defer func() {
		_ = file.Close()
		_ = os.Remove(path)
	}()

	block := make([]byte, 4096)
	for range n {
		began := time.Now()
		if _, err := file.Write(block); err != nil {
			return nil, fmt.Errorf("measure fdatasync: %w", err)
		}
		if err := syscall.Fdatasync(int(file.Fd())); err != nil {
			return nil, fmt.Errorf("measure fdatasync of %s: %w", path, err)
		}
		times = append(times, time.Since(began))
	}
	slices.Sort(times)
	return times, nil
}
