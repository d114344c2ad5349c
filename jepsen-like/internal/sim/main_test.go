package sim_test

import (
	"log/slog"
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400)                        // clusters are short-lived, and there is memory
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	goleak.VerifyTestMain(m)
}
