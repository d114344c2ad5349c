package holder

import (
	"context"
	"log/slog"
	"time"

	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

// maxBurstRecords limits the records below warning level for leases that change at the same instant.
// Building more would keep the holder's mutex for long, and the log queue would soon drop them.
const maxBurstRecords = 2 * lease.MaxBatchRenew

// changeLog logs lease state changes. When many leases are fenced together, as in an outage, it
// logs the first and a final summary, and the rest at debug level. The holder's mutex guards it.
type changeLog struct {
	log    logqueue.Logger
	losses warnLimiter
	// closing demotes the leases that Shutdown and Close end to debug level. They log a summary.
	closing bool
	budget  int // what is left of maxBurstRecords

	fenced int       // leases that are fenced now and can resume
	began  time.Time // when fenced last rose from 0
	// total counts the leases fenced since began. The others count how they left that state.
	total, resumed, lost, abandoned int
}

// logChange logs the change of a lease that was in state from.
func (f *changeLog) logChange(from State, c Change) {
	level := slog.LevelInfo
	switch {
	case c.State == StateFenced:
		level = f.enter()
	case from == StateFenced:
		level = slog.LevelDebug
		defer f.leave(c.Lease, c.State)
	case c.State == StateLost:
		warn := f.losses.allow(lossWarnInterval)
		if warn {
			level = slog.LevelWarn
		}
	case c.State == StateReleasing || f.closing:
		level = slog.LevelDebug
	}

	f.budget--
	overBudget := f.budget < 0 && level < slog.LevelWarn
	if overBudget || !f.log.Enabled(context.Background(), level) {
		return
	}

	about := []any{"key", c.Lease.Key(), "epoch", c.Lease.Epoch()}
	if c.Fence != nil {
		about = append(about, "cause", c.Fence.Cause)
		if c.Fence.Rejection != nil {
			about = append(about, "rejection", c.Fence.Rejection)
		}
	}
	f.log.Log(context.Background(), level, string(c.State), about...)
}

// enter counts a lease as fenced, and returns the level for its line: the first of many is a warning.
func (f *changeLog) enter() slog.Level {
	f.fenced++
	if f.fenced == 1 {
		f.began = time.Now()
		f.total = 1
		f.resumed = 0
		f.lost = 0
		f.abandoned = 0
		return slog.LevelWarn
	}
	f.total++
	return slog.LevelDebug
}

// leave counts l, which is now in state, as no longer fenced. It logs when no lease is.
func (f *changeLog) leave(l *Lease, state State) {
	switch state {
	case StateHeld:
		f.resumed++
	case StateLost:
		f.lost++
	default:
		f.abandoned++
	}

	f.fenced--
	if f.fenced > 0 {
		return
	}
	level := slog.LevelInfo
	if f.lost > 0 {
		level = slog.LevelWarn
	}

	about := []any{
		"after", time.Since(f.began).Round(time.Millisecond),
		"fenced", f.total,
		"resumed", f.resumed,
		"lost", f.lost,
		"abandoned", f.abandoned,
	}
	if f.total == 1 {
		about = append(about, "key", l.Key(), "epoch", l.Epoch())
	}
	f.log.Log(context.Background(), level, "no leases remain fenced", about...)
}
