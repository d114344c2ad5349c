package main

import (
	"context"
	"log/slog"
	"slices"

	"github.com/hashicorp/go-hclog"
)

// logHandler is a [slog.Handler] that writes to an hclog logger. The proxy logs with slog, and nodes with hclog,
// so this gives both the same format and rate limit.
type logHandler struct{ hclog.Logger }

// hclogLevel converts a level. In slog, Debug, Info, Warn and Error are -4, 0, 4 and 8. In hclog, they are
// consecutive numbers.
func hclogLevel(level slog.Level) hclog.Level {
	return hclog.Info + hclog.Level(level/(slog.LevelWarn-slog.LevelInfo))
}

func (h logHandler) Enabled(_ context.Context, level slog.Level) bool {
	return hclogLevel(level) >= h.GetLevel()
}

func (h logHandler) Handle(_ context.Context, r slog.Record) error {
	h.Log(hclogLevel(r.Level), r.Message, logPairs(slices.Collect(r.Attrs))...)
	return nil
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return logHandler{h.With(logPairs(attrs)...)}
}
func (h logHandler) WithGroup(name string) slog.Handler { return logHandler{h.Named(name)} }

func logPairs(attrs []slog.Attr) (pairs []any) {
	for _, attr := range attrs {
		pairs = append(pairs, attr.Key, attr.Value.Resolve().Any())
	}
	return pairs
}
