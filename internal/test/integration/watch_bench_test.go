package integration_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// BenchmarkWatchers measures an acquire and a release by 50 writers on three nodes: without watchers,
// with 10,000 watchers of idle keys, and with 10,000 watchers of the written keys. Watchers and nodes
// share one process.
func BenchmarkWatchers(b *testing.B) {
	for _, watched := range []string{"", "quiet", "busy"} {
		b.Run("watched="+watched, func(b *testing.B) { benchmarkWatchers(b, watched) })
	}
}

// benchmarkWatchers writes the keys under "busy/", and watches those under the prefix watched, unless it is empty.
func benchmarkWatchers(b *testing.B, watched string) {
	const keys, writers = 10_000, 50
	c := newRealCluster(b, 3)
	c.startAll()
	client := c.dial()
	meter := &deliveryMeter{acquiredAt: map[string]time.Time{}}
	ctx, stop := context.WithCancel(context.Background())

	var watchers sync.WaitGroup
	before := liveMemory()
	bytesPerWatcher := 0.0
	if watched != "" {
		reader := c.dial(0)
		for i := range keys {
			watchers.Go(func() { meter.watch(ctx, reader, fmt.Sprintf("%s/%d", watched, i)) })
		}
		c.eventually("all watches start", func(context.Context) bool { return meter.begun.Load() >= keys })
		bytesPerWatcher = float64(liveMemory()-before) / keys
	}

	var writing sync.WaitGroup
	var next atomic.Int64 // the writers share the b.N iterations
	b.ResetTimer()
	for range writers {
		writing.Go(func() {
			for n := next.Add(1); n <= int64(b.N); n = next.Add(1) {
				if err := meter.acquireAndRelease(ctx, client, fmt.Sprintf("busy/%d", n%keys)); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	writing.Wait()
	b.StopTimer()

	b.ReportMetric(bytesPerWatcher, "B/watcher")
	if watched == "busy" {
		events := int64(2 * b.N) // an acquire and a release each
		c.eventually("all events are delivered", func(context.Context) bool { return meter.received.Load() == events })
		meter.reportLatencies(b)
	}
	stop()
	watchers.Wait()
	c.Close()
}

// deliveryMeter measures the time from the response to an acquire until a watcher receives its event.
type deliveryMeter struct {
	begun    atomic.Int64 // updates without events, such as the first of each watch
	received atomic.Int64 // events

	mu         sync.Mutex
	acquiredAt map[string]time.Time // by key
	latencies  []time.Duration
}

func (m *deliveryMeter) acquireAndRelease(ctx context.Context, store lease.Store, key string) error {
	grant, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute})
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.acquiredAt[key] = time.Now()
	m.mu.Unlock()
	_, err = store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: grant.Record.Epoch})
	return err
}

// watch records the updates of key until the watch ends.
func (m *deliveryMeter) watch(ctx context.Context, watcher lease.Watcher, key string) {
	for update, err := range watcher.Watch(ctx, lease.WatchRequest{Key: key}) {
		if err != nil {
			return
		}
		if len(update.Events) == 0 {
			m.begun.Add(1)
			continue
		}
		m.received.Add(int64(len(update.Events)))
		m.mu.Lock()
		if at, ok := m.acquiredAt[key]; ok && update.Events[0].Kind == lease.Acquired {
			m.latencies = append(m.latencies, time.Since(at))
		}
		m.mu.Unlock()
	}
}

func (m *deliveryMeter) reportLatencies(b *testing.B) {
	m.mu.Lock()
	defer m.mu.Unlock()
	slices.Sort(m.latencies)
	if n := len(m.latencies); n > 0 {
		b.ReportMetric(float64(m.latencies[n/2].Microseconds()), "p50-µs-after-response")
		b.ReportMetric(float64(m.latencies[n*99/100].Microseconds()), "p99-µs-after-response")
	}
}

// liveMemory returns the bytes of live heap and stacks.
func liveMemory() uint64 {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc + stats.StackInuse
}
