package workloads

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

const (
	// fillers is the number of concurrent acquires.
	fillers = 256
	// Memory is also read at 1/firstPart of the leases, to show how it grows.
	firstPart = 10
	// catchUpTimeout is how long a restarted member may take.
	catchUpTimeout = 2 * time.Minute
)

// Fill is a system that is filled with leases. Its cluster has to be a fresh one.
type Fill struct {
	System  report.System
	Cluster *sut.Cluster
	dial    func() (client.Filler, error)
}

// Fills are the systems whose memory is compared.
func Fills(clusters Clusters) []Fill {
	return []Fill{
		{report.Etcd, clusters.Etcd, func() (client.Filler, error) {
			return client.DialEtcd(clusters.Etcd.Target(), client.Connections)
		}},
		{report.Leasenode, clusters.Leasenode, func() (client.Filler, error) {
			return client.DialLeasenode(clusters.Leasenode.Target(), client.Connections)
		}},
	}
}

// memoryRows are the rows that Memory fills in.
type memoryRows struct {
	partMemory, memory, fill, ready report.Row
}

// MemoryPlan sets the number of leases, and the idle time before each memory reading.
type MemoryPlan struct {
	Leases int
	Settle time.Duration
}

// Memory fills each system with leases and reads each member's RSS. It then kills the leader and
// measures the time from its restart until it has caught up.
func Memory(ctx context.Context, fills []Fill, p MemoryPlan, progress Progress) Results {
	part := max(p.Leases/firstPart, 1)
	memory := []report.Goal{atMost(report.Etcd, 0.4)}
	rows := memoryRows{
		partMemory: memoryRow(fmt.Sprintf("memory at %s leases, largest node", report.Count(part)), report.MiB, nil),
		memory:     memoryRow(fmt.Sprintf("memory at %s leases, largest node", report.Count(p.Leases)), report.MiB, memory),
		fill:       memoryRow(fmt.Sprintf("time to acquire %s leases, %d clients", report.Count(p.Leases), fillers), report.Seconds, nil),
		ready:      memoryRow(fmt.Sprintf("restart and catch-up of a killed leader at %s leases", report.Count(p.Leases)), report.Seconds, nil),
	}
	rows.partMemory.Aggregate, rows.memory.Aggregate = report.Max, report.Max
	var found Results
	for _, f := range fills {
		if err := f.measure(ctx, &rows, p); err != nil {
			note := "failed"
			if ctx.Err() != nil {
				note = TimedOut
			} else {
				found.Faults = append(found.Faults, fmt.Sprintf("memory of %s: %v", f.System, err))
			}
			rows.note(f.System, note)
		}
		progress(fmt.Sprintf("    %-10s %d leases in %.1f s, %.0f MiB; restarted in %.2f s", f.System, p.Leases,
			rows.fill.Figure(f.System), rows.memory.Figure(f.System), rows.ready.Figure(f.System)))
	}
	found.Goals = []report.Row{rows.partMemory, rows.memory, rows.fill, rows.ready}
	return found
}

func memoryRow(work string, unit report.Unit, goals []report.Goal) report.Row {
	return report.Row{Work: work, Unit: unit, Goals: goals, Figures: map[report.System][]float64{}, Notes: map[report.System]string{}}
}

// note annotates the rows that have no figures for s.
func (r *memoryRows) note(s report.System, note string) {
	for _, row := range []*report.Row{&r.partMemory, &r.memory, &r.fill, &r.ready} {
		if len(row.Figures[s]) == 0 {
			row.Notes[s] = note
		}
	}
}

func (f Fill) measure(ctx context.Context, rows *memoryRows, p MemoryPlan) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	filler, err := f.dial()
	if err != nil {
		return err
	}
	defer func() { _ = filler.Close() }()
	part := max(p.Leases/firstPart, 1)
	var took time.Duration
	for _, step := range []struct {
		leases int
		row    *report.Row
	}{{part, &rows.partMemory}, {p.Leases - part, &rows.memory}} {
		began := time.Now()
		if err := filler.Fill(ctx, min(fillers, max(step.leases, 1)), step.leases); err != nil {
			return err
		}
		took += time.Since(began)
		if step.row.Figures[f.System], err = f.resident(ctx, p.Settle); err != nil {
			return err
		}
	}
	rows.fill.Figures[f.System] = []float64{took.Seconds()}
	ready, err := f.restartLeader(ctx, filler)
	if err == nil {
		rows.ready.Figures[f.System] = []float64{ready.Seconds()}
	}
	return err
}

// resident returns the memory of each member in MiB, once it has settled.
func (f Fill) resident(ctx context.Context, settle time.Duration) ([]float64, error) {
	if !sut.Sleep(ctx, settle) {
		return nil, context.Cause(ctx)
	}
	var all []float64
	for _, pid := range f.Cluster.Pids() {
		bytes, err := proc.ResidentBytes(pid)
		if err != nil {
			return nil, err
		}
		all = append(all, float64(bytes)/(1<<20))
	}
	return all, nil
}

// restartLeader kills the leader, acquires a key on its successor, and returns how long the
// restarted member takes to replicate that key.
func (f Fill) restartLeader(ctx context.Context, filler client.Filler) (time.Duration, error) {
	member, err := f.Cluster.AwaitLeader(ctx)
	if err != nil {
		return 0, err
	}
	if err := f.Cluster.Kill(member); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	key, err := mark(ctx, filler)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	if err := f.Cluster.Restart(member); err != nil {
		return 0, err
	}
	return f.awaitKey(ctx, filler, memberKey{f.Cluster.Addrs()[member], key}, began)
}

// mark acquires a key as soon as there is a leader.
func mark(ctx context.Context, filler client.Filler) (string, error) {
	for {
		key, err := briefly(ctx, filler.Mark)
		if err == nil {
			return key, nil
		}
		if !sut.Sleep(ctx, writerBackoff) {
			return "", fmt.Errorf("acquire a key while the leader is down: %w", err)
		}
	}
}

type memberKey struct{ addr, key string }

// awaitKey returns how long after began the member has the key.
func (f Fill) awaitKey(ctx context.Context, filler client.Filler, m memberKey, began time.Time) (time.Duration, error) {
	var dialer net.Dialer
	for {
		// Wait for the listener first, so that the client's reconnect backoff is not measured.
		conn, err := dialer.DialContext(ctx, "tcp", m.addr)
		has := false
		if err == nil {
			_ = conn.Close()
			has, err = briefly(ctx, func(ctx context.Context) (bool, error) { return filler.Has(ctx, m.addr, m.key) })
		}
		if has {
			return time.Since(began), nil
		}
		if !sut.Sleep(ctx, writerBackoff) {
			return 0, fmt.Errorf("%s did not catch up: %w", m.addr, errors.Join(err, context.Cause(ctx)))
		}
	}
}

// briefly runs call with a short timeout.
func briefly[T any](ctx context.Context, call func(context.Context) (T, error)) (T, error) {
	const timeout = 500 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return call(ctx)
}
