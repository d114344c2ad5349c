package fleet

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file records what a trial costs: the CPU time, writes and memory of the cluster's nodes, next to the
// counters of the [fleet], which is the set of holders that generates the load.
//
// Saturation is a leasenode node's own estimate of how busy it is, which it publishes as a metric. etcd has none.

const (
	nodes = 3
	mib   = 1 << 20
	// progressInterval is the time between progress lines. The nodes' metrics are scraped only this often, because
	// a scrape costs them CPU time.
	progressInterval = 5 * time.Second
	// unknownSaturation means that no node has reported its saturation. It is lower than any real value.
	unknownSaturation = -1.0
)

// sample is the state of a trial at one time. Counters are totals since its start.
type sample struct {
	at                                time.Duration // since the monitor began
	offered, held, fences, rejections int64         // the counters of the fleet
	nodes                             [nodes]proc.Usage
	load                              proc.Usage // of this process, which runs the holders
	// memory and saturation are the highest of any node. Saturation is negative if unknown.
	memory     proc.Memory
	saturation float64
}

func maxMemory(a, b proc.Memory) proc.Memory {
	return proc.Memory{
		Resident:  max(a.Resident, b.Resident),
		Anonymous: max(a.Anonymous, b.Anonymous),
		File:      max(a.File, b.File),
		Peak:      max(a.Peak, b.Peak),
	}
}

// series is consecutive samples, at least one.
type series []sample

// summary is the last sample of a series, with the peaks of memory and saturation, and mean rates.
type summary struct {
	sample
	duration time.Duration
	// cores is the CPU seconds per second of all nodes together, and loadCores that of this process.
	cores, loadCores float64
	// written is the MB/s of the node that wrote most.
	written float64
}

func (s series) summary() summary {
	first := s[0]
	last := s[len(s)-1]
	sum := summary{sample: last, duration: last.at - first.at}
	seconds := sum.duration.Seconds()
	sum.loadCores = last.load.Minus(first.load).CPU.Seconds() / seconds
	for i := range nodes {
		used := last.nodes[i].Minus(first.nodes[i])
		sum.cores += used.CPU.Seconds() / seconds
		sum.written = max(sum.written, float64(used.Written)/1e6/seconds)
	}
	// The first sample only marks the start, so it does not count towards the peaks.
	for _, one := range s[1:] {
		sum.memory = maxMemory(sum.memory, one.memory)
		sum.saturation = max(sum.saturation, one.saturation)
	}
	return sum
}

// monitor samples a cluster and its load.
type monitor struct {
	cluster *sut.Cluster
	fleet   *fleet
	began   time.Time

	mu         sync.Mutex
	samples    series
	usage      map[int]proc.Usage // the latest of each process id, so that totals survive a restart
	saturation float64            // from the latest scrape
}

func newMonitor(cluster *sut.Cluster, f *fleet) *monitor {
	m := &monitor{cluster: cluster, fleet: f, began: time.Now(), usage: map[int]proc.Usage{}, saturation: unknownSaturation}
	m.sample()
	return m
}

// sample takes a sample and returns all so far.
func (m *monitor) sample() series {
	m.mu.Lock()
	defer m.mu.Unlock()
	// Start from the previous sample, because usage is added to its totals.
	var s sample
	if len(m.samples) > 0 {
		s = m.samples[len(m.samples)-1]
	}

	s.at = time.Since(m.began)
	s.saturation = m.saturation
	s.memory = proc.Memory{}
	s.offered = m.fleet.offered.Load()
	s.held = m.fleet.held.Load()
	s.fences = m.fleet.fences.Load()
	s.rejections = m.fleet.rejections.Load()
	s.load = s.load.Plus(m.usedLocked(os.Getpid()))
	for i, pid := range m.cluster.Pids() {
		s.nodes[i] = s.nodes[i].Plus(m.usedLocked(pid))
		if memory, err := proc.MemoryOf(pid); err == nil {
			s.memory = maxMemory(s.memory, memory)
		}
	}
	m.samples = append(m.samples, s)
	return m.samples
}

// usedLocked returns what a process has used since the last call: nothing if it was killed.
func (m *monitor) usedLocked(pid int) proc.Usage {
	before := m.usage[pid]
	if now, err := proc.UsageOf(pid); err == nil {
		m.usage[pid] = now
	}
	return m.usage[pid].Minus(before)
}

func (m *monitor) sampleLoop(ctx context.Context) {
	for wakeup.Sleep(ctx, time.Second) {
		m.sample()
	}
}

// scrapeSaturation returns the highest saturation that a node reports, or unknownSaturation.
func (m *monitor) scrapeSaturation(ctx context.Context) float64 {
	saturation := unknownSaturation
	for _, url := range m.cluster.Metrics() {
		bounded, cancel := context.WithTimeout(ctx, progressInterval/nodes)
		values, _ := sut.Scrape(bounded, url) // the node may be down
		cancel()
		if v, ok := values["leasenode_saturation_ratio"]; ok {
			saturation = max(saturation, v)
		}
	}
	return saturation
}

// progressLoop prints a summary of the samples of each progressInterval.
func (m *monitor) progressLoop(ctx context.Context, w io.Writer, name string) {
	first := 0 // the index of the sample at which the current interval began
	for {
		untilNext := progressInterval - time.Since(m.began)%progressInterval
		if !wakeup.Sleep(ctx, untilNext) {
			return
		}

		saturation := m.scrapeSaturation(ctx)
		m.mu.Lock()
		m.saturation = saturation
		m.mu.Unlock()

		all := m.sample()
		s := all[first:].summary()
		first = len(all) - 1
		fmt.Fprintf(w,
			"%s %3.0fs: held %d, fences %d, rejections %d, saturation %s, RSS %d MiB (anonymous %d, file %d), "+
				"cores %.2f + load %.2f, %.1f MB/s\n",
			name, s.at.Seconds(), s.held, s.fences, s.rejections, formatSaturation(saturation),
			s.memory.Resident/mib, s.memory.Anonymous/mib, s.memory.File/mib, s.cores, s.loadCores, s.written)
	}
}
