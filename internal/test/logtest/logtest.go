// Package logtest captures log output, or blocks it like a full pipe.
//
// Only tests may import it.
package logtest

import (
	"context"
	"log/slog"
)

// Blocked returns a handler that blocks every log call until ctx ends, and discards all records.
// It holds no mutex, so time still advances in a testing/synctest bubble.
func Blocked(ctx context.Context) slog.Handler { return blocked{slog.DiscardHandler, ctx.Done()} }

type blocked struct {
	slog.Handler
	until <-chan struct{}
}

func (b blocked) Enabled(context.Context, slog.Level) bool {
	<-b.until
	return false
}
