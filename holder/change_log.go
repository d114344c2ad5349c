package holder

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/logqueue"
)

// changeLog logs lease state changes. When many leases are fenced together, as in an outage, it
// logs the first and a final summary, and the rest at debug level. It is safe for concurrent use.
type changeLog struct {
	log    logqueue.Logger
	losses warnLimiter

	mu     sync.Mutex
	fenced int // leases that are fenced now and can resume
	began  time.Time
	// total counts the leases fenced since began. The others count how they left that state.
	total, resumed, lost, abandoned int
}

// logChange logs that l is now in state. The caller holds the mutex of l.
func (f *changeLog) logChange(l *Lease, state State) {
	level := slog.LevelInfo
	switch state {
	case StateFenced:
		level = f.enter(l)
	case StateLost:
		if !l.counted && !l.quiet && f.losses.allow(lossWarnInterval) {
			level = slog.LevelWarn
		}
		fallthrough
	case StateHeld, StateReleasing, StateClosed:
		if l.counted {
			level = slog.LevelDebug
			defer f.leave(l, state)
		}
	}
	if l.quiet || state == StateReleasing {
		level = slog.LevelDebug
	}
	about := []any{"key", l.key, "epoch", l.epoch}
	if l.fence != nil {
		about = append(about, "cause", l.fence.Cause)
		if l.fence.Rejection != nil {
			about = append(about, "rejection", l.fence.Rejection)
		}
	}
	f.log.Log(context.Background(), level, string(state), about...)
}

// enter counts l as fenced, and returns the level for its line: the first of many is a warning.
func (f *changeLog) enter(l *Lease) slog.Level {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.counted = true
	if f.fenced++; f.fenced == 1 {
		f.began = time.Now()
		f.total, f.resumed, f.lost, f.abandoned = 1, 0, 0, 0
		return slog.LevelWarn
	}
	f.total++
	return slog.LevelDebug
}

// leave counts l, which is now in state, as no longer fenced. It logs when no lease is.
func (f *changeLog) leave(l *Lease, state State) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.counted = false
	switch state {
	case StateHeld:
		f.resumed++
	case StateLost:
		f.lost++
	default:
		f.abandoned++
	}
	if f.fenced--; f.fenced > 0 {
		return
	}
	level := slog.LevelInfo
	if f.lost > 0 {
		level = slog.LevelWarn
	}
	about := []any{"after", time.Since(f.began).Round(time.Millisecond), "fenced", f.total, "resumed", f.resumed, "lost", f.lost, "abandoned", f.abandoned}
	if f.total == 1 {
		about = append(about, "key", l.key, "epoch", l.epoch)
	}
	f.log.Log(context.Background(), level, "no leases remain fenced", about...)
}
