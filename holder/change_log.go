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
	losses warnLimiter // limits the warnings about lost leases
	// closing is set by the holder once Shutdown or Close has begun. They log their own summary, so the changes
	// of individual leases drop to debug level.
	closing bool
	// budget is what is left of maxBurstRecords.
	budget int

	fenced int       // leases that are fenced now and can resume
	began  time.Time // when fenced last rose from 0
	// total counts the leases fenced since began. The others count those that were then held again, were lost,
	// or were given up by a release or Close.
	total, resumed, lost, abandoned int
}

// beginBurst allows another maxBurstRecords, for the changes that one event causes.
func (cl *changeLog) beginBurst() { cl.budget = maxBurstRecords }

func (cl *changeLog) noteClosing() { cl.closing = true }

// logChange logs the change of a lease that was in state from.
func (cl *changeLog) logChange(from State, c Change) {
	level := slog.LevelInfo
	switch {
	case c.State == StateFenced:
		level = cl.noteFenced()
	case from == StateFenced:
		level = slog.LevelDebug
		defer cl.noteUnfenced(c.Lease, c.State) // deferred, so that the summary follows this lease's line
	case c.State == StateLost:
		warn := cl.losses.allow(lossWarnInterval)
		if warn {
			level = slog.LevelWarn
		}
	case c.State == StateReleasing || cl.closing:
		level = slog.LevelDebug
	}

	cl.budget--
	overBudget := cl.budget < 0 && level < slog.LevelWarn
	if overBudget || !cl.log.Enabled(context.Background(), level) {
		return
	}

	about := []any{"key", c.Lease.Key(), "epoch", c.Lease.Epoch()}
	if c.Fence != nil {
		about = append(about, "cause", c.Fence.Cause)
		if c.Fence.Rejection != nil {
			about = append(about, "rejection", c.Fence.Rejection)
		}
	}
	cl.log.Log(context.Background(), level, string(c.State), about...)
}

// noteFenced counts a lease as fenced, and returns the level for its line: the first of many is a warning.
func (cl *changeLog) noteFenced() slog.Level {
	cl.fenced++
	if cl.fenced == 1 {
		cl.began = time.Now()
		cl.total = 1
		cl.resumed = 0
		cl.lost = 0
		cl.abandoned = 0
		return slog.LevelWarn
	}
	cl.total++
	return slog.LevelDebug
}

// noteUnfenced counts l, which is now in state, as no longer fenced. After the last fenced lease, it logs the
// summary.
func (cl *changeLog) noteUnfenced(l *Lease, state State) {
	switch state {
	case StateHeld:
		cl.resumed++
	case StateLost:
		cl.lost++
	default:
		cl.abandoned++
	}

	cl.fenced--
	if cl.fenced > 0 {
		return
	}
	level := slog.LevelInfo
	if cl.lost > 0 {
		level = slog.LevelWarn
	}

	about := []any{
		"after", time.Since(cl.began).Round(time.Millisecond),
		"fenced", cl.total,
		"resumed", cl.resumed,
		"lost", cl.lost,
		"abandoned", cl.abandoned,
	}
	if cl.total == 1 {
		about = append(about, "key", l.Key(), "epoch", l.Epoch())
	}
	cl.log.Log(context.Background(), level, "no leases remain fenced", about...)
}
