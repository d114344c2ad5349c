// Package logtest provides a log handler that blocks, like one that writes to a full pipe.
//
// It blocks on a channel and holds no mutex, so time still advances in a testing/synctest bubble.
//
// Only tests may import it.
package logtest

import (
	"context"
	"log/slog"
)

// Blocked returns a handler that blocks every log call until ctx ends, and discards all records.
func Blocked(ctx context.Context) slog.Handler { return blocked{slog.DiscardHandler, ctx.Done()} }

type blocked struct {
	slog.Handler
	until <-chan struct{}
}

func (b blocked) Enabled(context.Context, slog.Level) bool {
	<-b.until
	return false
}
