package workloads

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// writers is how many callers write while a leader is killed.
	writers = 16
	// beforeKill is how long they write before the kill. afterKill is how long they continue after
	// recovery, to detect a second gap.
	beforeKill, afterKill = 500 * time.Millisecond, time.Second
	// writerBackoff is the delay after a failed write.
	writerBackoff = 5 * time.Millisecond
	// recoveryTimeout is how long a cluster may take to accept a write again.
	recoveryTimeout = 30 * time.Second
)

// Target is a system whose leader is killed.
type Target struct {
	System  report.System
	Cluster *sut.Cluster
	// dial opens a session and returns its write call.
	dial func(ctx context.Context) (measure.Call, io.Closer, error)
}

// Targets are the systems whose failover is compared.
func Targets(clusters Clusters) []Target {
	return []Target{
		{report.Etcd, clusters.Etcd, func(ctx context.Context) (measure.Call, io.Closer, error) {
			e, err := client.DialEtcd(clusters.Etcd.Target(), client.Connections)
			if err != nil {
				return nil, nil, err
			}
			call, err := e.Write(ctx, writers)
			return call, e, err
		}},
		{report.Leasenode, clusters.Leasenode, func(ctx context.Context) (measure.Call, io.Closer, error) {
			l, err := client.DialLeasenode(clusters.Leasenode.Target(), client.Connections)
			if err != nil {
				return nil, nil, err
			}
			call, err := l.Write(ctx, writers)
			return call, l, err
		}},
	}
}

// Failover repeatedly kills and restarts each system's leader under write load. After each kill, it measures the
// gap: the longest time without a successful write.
func Failover(ctx context.Context, targets []Target, kills int, progress Progress) Results {
	gaps := map[report.System][]float64{}
	notes := map[report.System]string{}
	var results Results
	// Only a failure adds a note here, so the loop ends after the first round in which a system fails.
	for n := 0; n < kills && len(notes) == 0; n++ {
		for _, t := range targets {
			gap, err := t.kill(ctx)
			if err != nil {
				results.Faults = append(results.Faults, fmt.Sprintf("kill %d of the leader of %s: %v", n+1, t.System, err))
				notes[t.System] = "failed"
				continue
			}
			gaps[t.System] = append(gaps[t.System], gap.Seconds())
			progress(fmt.Sprintf("    kill %d of the leader of %-10s no write for %.2f s", n+1, t.System, gap.Seconds()))
		}
	}

	for system, all := range gaps {
		notes[system] = joinNotes(fmt.Sprintf("%d kills", len(all)), notes[system])
	}
	results.Rows = failoverRows(gaps, notes)
	return results
}

func joinNotes(a, b string) string {
	if b == "" {
		return a
	}
	return a + ", " + b
}

func failoverRows(gaps map[report.System][]float64, notes map[report.System]string) []report.Row {
	section := report.Section{
		Title: "Failover",
		Text: fmt.Sprintf("The leader is killed with SIGKILL while %d clients write. The outage is the longest time without\n"+
			"a successful write. Both systems have their default settings.", writers),
	}
	return []report.Row{
		{
			Section: section,
			Work:    "median outage",
			Unit:    report.Seconds,
			Figures: gaps,
			Notes:   notes,
		},
		{
			Section:   section,
			Work:      "worst outage",
			Unit:      report.Seconds,
			Aggregate: report.Max,
			Figures:   gaps,
			Notes:     notes,
		},
	}
}

// kill kills and restarts the leader once, waits until all members are ready, and returns the gap.
func (t Target) kill(ctx context.Context) (gap time.Duration, err error) {
	if err := t.Cluster.AwaitReady(ctx); err != nil {
		return 0, err
	}
	call, session, err := t.dial(ctx)
	if session != nil {
		defer func() { err = errors.Join(err, session.Close()) }()
	}
	if err != nil {
		return 0, err
	}

	w := startWriting(ctx, call)
	killedAt, member, err := t.killWhileWriting(ctx, w)
	successes := w.stop()
	if !killedAt.IsZero() {
		restartErr := t.Cluster.Restart(member)
		readyErr := t.Cluster.AwaitReady(ctx)
		err = errors.Join(err, restartErr, readyErr)
	}
	if err != nil {
		return 0, err
	}
	return measure.LongestGap(successes, killedAt), nil
}

// killWhileWriting waits until w's writes succeed, kills the leader, and waits until they succeed again. It
// returns when it killed which member, even with an error, so that the caller can restart that member. killedAt is
// zero if the error came before the kill.
func (t Target) killWhileWriting(ctx context.Context, w *writing) (killedAt time.Time, member int, err error) {
	if !wakeup.Sleep(ctx, beforeKill) {
		return killedAt, 0, context.Cause(ctx)
	}
	if err := w.awaitWriteAfter(ctx, time.Now()); err != nil {
		return killedAt, 0, fmt.Errorf("before the kill: %w", err)
	}

	member, err = t.Cluster.AwaitLeader(ctx)
	if err != nil {
		return killedAt, 0, err
	}
	killedAt = time.Now()
	if err := t.Cluster.Kill(member); err != nil {
		return killedAt, member, err
	}

	if err := w.awaitWriteAfter(ctx, time.Now()); err != nil {
		return killedAt, member, fmt.Errorf("after the kill: %w", err)
	}
	if !wakeup.Sleep(ctx, afterKill) {
		return killedAt, member, context.Cause(ctx)
	}
	return killedAt, member, nil
}

// writing is a group of callers that write until stopped.
type writing struct {
	cancel  context.CancelFunc
	callers sync.WaitGroup
	// latest is the highest start time of any successful write, in Unix nanoseconds. The start matters because a
	// write that began before the kill does not show that the cluster has recovered.
	latest atomic.Int64
	// successes are when writes succeeded, by caller.
	successes [writers][]time.Time
}

func startWriting(ctx context.Context, call measure.Call) *writing {
	ctx, cancel := context.WithCancel(ctx)
	w := &writing{cancel: cancel}
	for caller := range writers {
		w.callers.Go(func() { w.writeLoop(ctx, call, caller) })
	}
	return w
}

func (w *writing) writeLoop(ctx context.Context, call measure.Call, caller int) {
	for ctx.Err() == nil {
		began := time.Now()
		if err := call(ctx, caller); err != nil {
			wakeup.Sleep(ctx, writerBackoff)
			continue
		}
		w.successes[caller] = append(w.successes[caller], time.Now())
		w.raiseLatest(began.UnixNano())
	}
}

// raiseLatest sets w.latest to began, unless another caller has set it to a later time.
func (w *writing) raiseLatest(began int64) {
	for {
		latest := w.latest.Load()
		if began <= latest {
			return
		}
		swapped := w.latest.CompareAndSwap(latest, began)
		if swapped {
			return
		}
	}
}

// awaitWriteAfter returns when a write that began after that time has succeeded.
func (w *writing) awaitWriteAfter(ctx context.Context, after time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for w.latest.Load() <= after.UnixNano() {
		if !wakeup.Sleep(ctx, writerBackoff) {
			return fmt.Errorf("no write succeeded: %w", context.Cause(ctx))
		}
	}
	return nil
}

// stop stops the callers and returns the times of their successful writes.
func (w *writing) stop() []time.Time {
	w.cancel()
	w.callers.Wait()
	var all []time.Time
	for _, times := range w.successes {
		all = append(all, times...)
	}
	return all
}
