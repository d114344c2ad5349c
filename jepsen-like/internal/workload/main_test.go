package workload_test

import (
	"log/slog"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	goleak.VerifyTestMain(m)
}

// sinceNow returns a clock that is 0 now and follows the bubble's.
func sinceNow() func() time.Duration {
	origin := time.Now()
	return func() time.Duration { return time.Since(origin) }
}
