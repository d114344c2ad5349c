package workloads

import (
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// sample is one measurement of one system.
type sample struct {
	measure.Result
	// Usage during the window. follower is the mean of the followers, and generator is this
	// process's CPU time.
	leader, follower proc.Usage
	generator        time.Duration
	// syncs are the disk syncs of all members that were artificially delayed.
	syncs slow.Syncs
}

// The following functions each extract one figure from a sample, for use as the value of a rowPlan.

func rate(s sample) float64 { return s.Rate() }
func p50(s sample) float64  { return milliseconds(s.P50) }
func p99(s sample) float64  { return milliseconds(s.P99) }

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

func leaderCPU(s sample) float64    { return s.perOperation(microseconds(s.leader.CPU)) }
func followerCPU(s sample) float64  { return s.perOperation(microseconds(s.follower.CPU)) }
func generatorCPU(s sample) float64 { return s.perOperation(microseconds(s.generator)) }

func leaderBytes(s sample) float64   { return s.perOperation(float64(s.leader.Written)) }
func followerBytes(s sample) float64 { return s.perOperation(float64(s.follower.Written)) }

func microseconds(d time.Duration) float64 { return d.Seconds() * 1e6 }

// perOperation divides a total by the number of operations in the sample. It returns 0 if there were none.
func (s sample) perOperation(all float64) float64 {
	if s.Units == 0 {
		return 0
	}
	return all / float64(s.Units)
}

// sum adds up the operations and the resource usage of samples. The kernel's counters are too coarse for one
// sample.
func sum(samples []sample) sample {
	var total sample
	for _, s := range samples {
		total.Units += s.Units
		total.leader = total.leader.Plus(s.leader)
		total.follower = total.follower.Plus(s.follower)
		total.generator += s.generator
		total.syncs.Count += s.syncs.Count
		total.syncs.Held += s.syncs.Held
	}
	return total
}

// meter measures the resource usage of a cluster and this process during a window.
type meter struct {
	cluster *sut.Cluster
	leader  int // the index of the member that leads
	// readings are taken when the window opens and closes.
	readings []reading
	err      error
}

type reading struct {
	members   []proc.Usage
	generator time.Duration
	syncs     slow.Syncs
}

// read takes a reading. Only the first error is recorded.
func (m *meter) read() {
	r := reading{syncs: m.cluster.DelayedSyncs()}
	var err error
	r.generator, err = proc.OwnCPU()
	if err != nil {
		m.fail(err)
	}
	for _, pid := range m.cluster.Pids() {
		usage, err := proc.UsageOf(pid)
		if err != nil {
			m.fail(err)
		}
		r.members = append(r.members, usage)
	}
	m.readings = append(m.readings, r)
}

func (m *meter) fail(err error) {
	if m.err == nil {
		m.err = err
	}
}

// addTo notes the difference of the two readings in the sample.
func (m *meter) addTo(s *sample) {
	if m.err != nil || len(m.readings) != 2 {
		return
	}
	before, after := m.readings[0], m.readings[1]
	s.generator = after.generator - before.generator
	s.syncs = slow.Syncs{Count: after.syncs.Count - before.syncs.Count, Held: after.syncs.Held - before.syncs.Held}
	var others proc.Usage
	for i, usage := range after.members {
		used := usage.Minus(before.members[i])
		if i == m.leader {
			s.leader = used
		} else {
			others = others.Plus(used)
		}
	}
	if n := len(after.members) - 1; n > 0 {
		s.follower = proc.Usage{CPU: others.CPU / time.Duration(n), Written: others.Written / int64(n)}
	}
}
