package slow_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/bench/internal/slow"
)

func TestDiskDelaysSyncs(t *testing.T) {
	host := slow.StartThread()
	defer host.Close()
	d, err := slow.OpenDisk(host)
	if err != nil {
		t.Skip(err)
	}
	defer d.Close()
	file, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	const delay = 100 * time.Millisecond
	start := time.Now()
	d.Stall(start.Add(delay))
	if err := host.Do(file.Sync); err != nil || time.Since(start) < delay {
		t.Errorf("stalled fsync: %v after %v", err, time.Since(start))
	}
	start = time.Now()
	d.SetDelay(delay)
	if err := host.Do(func() error { return unix.Fdatasync(int(file.Fd())) }); err != nil || time.Since(start) < delay {
		t.Errorf("slow fdatasync: %v after %v", err, time.Since(start))
	}
	if got := d.Delayed(); got.Count == 0 || got.Held < delay {
		t.Errorf("Delayed() = %+v, want at least one sync and %v", got, delay)
	}
}

func TestProbeMeasuresDelays(t *testing.T) {
	delays := slow.Delays{Sync: 2 * time.Millisecond, RoundTrip: time.Millisecond}
	got, err := slow.Probe(t.Context(), t.TempDir(), delays)
	if err != nil {
		t.Fatal(err)
	}
	if sync, trip := slices.Min(got.Syncs), slices.Min(got.RoundTrips); sync < delays.Sync || trip < delays.RoundTrip {
		t.Errorf("shortest sync %v and round trip %v, want at least %+v", sync, trip, delays)
	}
}
