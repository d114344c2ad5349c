package proc

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// tick is the unit of CPU times in /proc, the same on every Linux.
const tick = 10 * time.Millisecond

// Usage is the cumulative resource usage of a process.
type Usage struct {
	// CPU is user and system time, in steps of 10 ms.
	CPU time.Duration
	// Written counts the bytes written to storage or dirtied in the page cache.
	Written int64
}

// Minus returns what was used since before.
func (u Usage) Minus(before Usage) Usage {
	return Usage{CPU: u.CPU - before.CPU, Written: u.Written - before.Written}
}

// Plus returns the sum.
func (u Usage) Plus(other Usage) Usage {
	return Usage{CPU: u.CPU + other.CPU, Written: u.Written + other.Written}
}

// UsageOf reads the usage of a process.
func UsageOf(pid int) (Usage, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return Usage{}, fmt.Errorf("find process %d: %w", pid, err)
	}
	stat, statErr := p.Stat()
	io, ioErr := p.IO()
	if err := errors.Join(statErr, ioErr); err != nil {
		return Usage{}, fmt.Errorf("read the usage of process %d: %w", pid, err)
	}
	return Usage{CPU: time.Duration(stat.UTime+stat.STime) * tick, Written: int64(io.WriteBytes)}, nil
}

// CPUOf returns the CPU time of a process, more precisely than [UsageOf].
func CPUOf(pid int) (time.Duration, error) {
	var t unix.Timespec
	clock := int32(^pid<<3 | 2) // what clock_getcpuclockid returns
	if err := unix.ClockGettime(clock, &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// OwnCPU returns the CPU time of this process.
func OwnCPU() (time.Duration, error) {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return 0, fmt.Errorf("read the CPU time of this process: %w", err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), nil
}

// Memory is the resident memory of a process, in bytes.
type Memory struct {
	// Resident includes Anonymous and File, the mapped pages of files.
	Resident, Anonymous, File int64
	// Peak is the highest Resident since the process began.
	Peak int64
}

// MemoryOf reads the resident memory of a process.
func MemoryOf(pid int) (Memory, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return Memory{}, fmt.Errorf("find process %d: %w", pid, err)
	}
	s, err := p.NewStatus()
	if err != nil {
		return Memory{}, fmt.Errorf("read the memory of process %d: %w", pid, err)
	}
	if s.VmRSS == 0 { // a zombie has no memory to report
		return Memory{}, fmt.Errorf("read the memory of process %d: it has exited", pid)
	}
	return Memory{Resident: int64(s.VmRSS), Anonymous: int64(s.RssAnon), File: int64(s.RssFile), Peak: int64(s.VmHWM)}, nil
}
