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

	episode fenceEpisode // the current or latest one
}

// fenceEpisode is a period during which at least one lease is fenced.
type fenceEpisode struct {
	began  time.Time
	fenced int // since began
	// Of those, how many were then held again, were lost, or were given up by a release or Close.
	resumed, lost, abandoned int
}

func (e *fenceEpisode) isOver() bool { return e.resumed+e.lost+e.abandoned >= e.fenced }

// noteUnfenced counts a fenced lease that has changed to state.
func (e *fenceEpisode) noteUnfenced(state State) {
	switch state {
	case StateHeld:
		e.resumed++
	case StateLost:
		e.lost++
	default:
		e.abandoned++
	}
}

// beginBurst allows another maxBurstRecords, for the changes that one event causes.
func (cl *changeLog) beginBurst() { cl.budget = maxBurstRecords }

func (cl *changeLog) noteClosing() { cl.closing = true }

// logChange logs the change of a lease that was in state from.
func (cl *changeLog) logChange(from State, c Change) {
	switch {
	case c.State == StateFenced:
		cl.logFenced(c)
	case from == StateFenced:
		cl.logUnfenced(c)
	case c.State == StateLost:
		cl.logLost(c)
	case c.State == StateReleasing || cl.closing:
		cl.write(slog.LevelDebug, c)
	default:
		cl.write(slog.LevelInfo, c)
	}
}

// logFenced warns only of the lease that begins an episode.
func (cl *changeLog) logFenced(c Change) {
	level := slog.LevelDebug
	if cl.episode.isOver() {
		cl.episode = fenceEpisode{began: time.Now()}
		level = slog.LevelWarn
	}
	cl.episode.fenced++
	cl.write(level, c)
}

func (cl *changeLog) logUnfenced(c Change) {
	cl.write(slog.LevelDebug, c)
	cl.episode.noteUnfenced(c.State)
	if cl.episode.isOver() {
		cl.writeSummary(c.Lease)
	}
}

func (cl *changeLog) logLost(c Change) {
	level := slog.LevelInfo
	warn := cl.losses.allow(lossWarnInterval)
	if warn {
		level = slog.LevelWarn
	}
	cl.write(level, c)
}

// write logs c. Once the budget is used up, it logs only warnings.
func (cl *changeLog) write(level slog.Level, c Change) {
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

// writeSummary logs the episode that has ended with the change of l.
func (cl *changeLog) writeSummary(l *Lease) {
	e := cl.episode
	level, message := slog.LevelInfo, "no leases remain fenced"
	if e.lost > 0 {
		level, message = slog.LevelWarn, "leases were lost"
	}

	about := []any{
		"after", time.Since(e.began).Round(time.Millisecond),
		"fenced", e.fenced,
		"resumed", e.resumed,
		"lost", e.lost,
		"abandoned", e.abandoned,
	}
	if e.fenced == 1 {
		about = append(about, "key", l.Key(), "epoch", l.Epoch())
	}
	cl.log.Log(context.Background(), level, message, about...)
}
