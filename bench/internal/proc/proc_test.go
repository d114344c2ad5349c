package proc_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestUsageOfChildProcess(t *testing.T) {
	dir := t.TempDir()
	// The script writes 4 MiB, uses CPU time in a loop, and then stays alive to be measured.
	const script = "dd if=/dev/zero of=data bs=65536 count=64 conv=fsync 2>/dev/null; " +
		"i=0; while [ $i -lt 300000 ]; do i=$((i+1)); done; " +
		"touch ready; exec sleep 60"
	p, err := proccluster.Start(proccluster.Command{
		Name: "the script", Path: "/bin/sh", Dir: dir, Log: filepath.Join(dir, "log"), Args: []string{"-c", script},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Kill() })
	polltest.Eventually(t, 20*time.Second, "the shell used CPU time", func() bool {
		usage, err := proc.UsageOf(p.PID())
		if err != nil {
			t.Fatal(err)
		}
		return usage.CPU > 0
	})
	m, err := proc.MemoryOf(p.PID())
	if err != nil || m.Resident < 100<<10 || m.Resident > 100<<20 {
		t.Errorf("Resident = %d, %v, want 100 KiB to 100 MiB", m.Resident, err)
	}
	if err := p.Kill(); err != nil {
		t.Fatal(err)
	}
	if usage, err := proc.UsageOf(p.PID()); err == nil {
		t.Errorf("UsageOf(exited process) = %+v, want an error", usage)
	}
}

// SyncTimes writes and syncs 16 blocks of 4 KiB, which must show in the usage of this process.
func TestUsageCountsWrites(t *testing.T) {
	before, err := proc.UsageOf(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(".", "written") // the temporary directory may be in memory
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	times, err := proc.SyncTimes(dir, 16)
	if err != nil {
		t.Fatal(err)
	}
	if len(times) != 16 || !slices.IsSorted(times) || times[0] <= 0 {
		t.Errorf("SyncTimes() = %v, want 16 sorted positive durations", times)
	}
	after, err := proc.UsageOf(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if written := after.Minus(before).Written; written < 16*4096 {
		t.Errorf("Written = %d, want at least 64 KiB", written)
	}
}

func TestThisMachine(t *testing.T) {
	m := proc.ThisMachine()
	if m.Cores < 1 || m.MemoryMB < 1 || m.CPU == "" || !regexp.MustCompile(`^Linux \d+\.\d+$`).MatchString(m.Kernel) {
		t.Errorf("ThisMachine() = %+v, want all fields, and only the kernel's major and minor version", m)
	}
}
