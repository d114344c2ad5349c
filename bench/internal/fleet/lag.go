package fleet

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// lag is how late the load generator ran its goroutines at worst, and how late it may be.
type lag struct{ worst, limit time.Duration }

// void reports whether the load generator was short of CPU. It may then have caused fences, but also prevented
// them, by sending a burst more slowly than separate hosts would.
func (l lag) void() bool { return l.worst > l.limit }

func (l lag) cell() string { return fmt.Sprintf("%d ms", l.worst.Milliseconds()) }

// String says why a run is void.
func (l lag) String() string {
	return fmt.Sprintf("the load generator was short of CPU, with a lag of %s (limit: %d ms)",
		l.cell(), l.limit.Milliseconds())
}

// lagMeter measures the lag of this process.
type lagMeter struct {
	mu    sync.Mutex
	worst time.Duration
}

func (m *lagMeter) measureLoop(ctx context.Context) {
	const interval = 20 * time.Millisecond
	for began := time.Now(); wakeup.Sleep(ctx, interval); {
		runtime.Gosched() // a goroutine that a timer wakes skips the run queue, so go to its end
		now := time.Now()
		m.observe(now.Sub(began) - interval)
		began = now
	}
}

func (m *lagMeter) observe(late time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.worst = max(m.worst, late)
}

// take returns the lag since the last call. Its limit is a fifth of the time that a renewal may take, because a
// renewal passes through about five goroutines.
func (m *lagMeter) take(t timing) lag {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := lag{worst: m.worst, limit: (t.usable() - t.interval) / 5}
	m.worst = 0
	return l
}

// collectLoop replaces the automatic garbage collection of this process. That makes the goroutines that allocate
// help to mark the heap, which delays all holders at once, and for longer the more leases they have. A
// collection that is forced while the heap has no goal runs only in the background.
func collectLoop(ctx context.Context) {
	const slack = 512 * mib
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/live:bytes"}}
	for wakeup.Sleep(ctx, time.Second) {
		metrics.Read(heap)
		if used, live := heap[0].Value.Uint64(), heap[1].Value.Uint64(); used > 2*live+slack {
			runtime.GC()
		}
	}
}
