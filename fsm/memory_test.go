package fsm_test

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// The heap limit is much smaller than the state.
func TestSnapshotMemoryIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 200,000 records")
	}
	const records, perEntry, limit = 200_000, 2000, 24 << 20
	m := openMachine(t, fsm.Settings{})
	for i := range records / perEntry {
		mutations := make([]lease.Mutation, perEntry)
		for j := range mutations {
			mutations[j] = acquire(fmt.Sprintf("orgs/some-organization/tenants/tenant-%09d", i*perEntry+j), "host-17.example.org/worker-3", "request-0123456789abcdef", time.Minute)
		}
		m.do(mutations...)
	}
	file, err := os.Create(t.TempDir() + "/snapshot")
	require.NoError(t, err)
	defer file.Close()
	peak := &heapPeak{}
	s, err := m.Snapshot()
	require.NoError(t, err)
	peak.start()
	require.NoError(t, s.Persist(&fileSink{file, peak}))
	s.Release()
	size, err := file.Seek(0, io.SeekCurrent)
	require.NoError(t, err)
	_, err = file.Seek(0, io.SeekStart)
	require.NoError(t, err)
	other := newMachine(t)
	require.NoError(t, other.Restore(io.NopCloser(&peakReader{file, peak})))
	t.Logf("a snapshot of %d MiB took %d MiB of heap", size>>20, peak.max>>20)
	if peak.max > limit {
		t.Errorf("heap grew by %d MiB, want at most %d", peak.max>>20, limit>>20)
	}
	if other.lastDigest() != m.lastDigest() || other.Keys() != records {
		t.Error("the states differ")
	}
}

// heapPeak measures the live heap periodically.
type heapPeak struct {
	base, max, calls uint64
}

func liveHeap() uint64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}

func (p *heapPeak) start() { p.base = liveHeap() }

func (p *heapPeak) sample() {
	if p.calls++; p.calls%20 != 0 {
		return
	}
	if live := liveHeap(); live > p.base {
		p.max = max(p.max, live-p.base)
	}
}

type fileSink struct {
	*os.File
	peak *heapPeak
}

func (s *fileSink) Write(b []byte) (int, error) { s.peak.sample(); return s.File.Write(b) }
func (*fileSink) Close() error                  { return nil }
func (*fileSink) Cancel() error                 { return nil }
func (*fileSink) ID() string                    { return "file" }

type peakReader struct {
	io.Reader
	peak *heapPeak
}

func (r *peakReader) Read(b []byte) (int, error) { r.peak.sample(); return r.Reader.Read(b) }
