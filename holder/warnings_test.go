package holder_test

import (
	"context"
	"log"
	"log/slog"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests check what a holder without a logger of its own writes to the default log: enough to notice a problem,
// but no line per lease or per attempt. wantLogged(t, log, n, text) expects text n times in the log so far.

// captureDefaultLog replaces the default logger, so the test must not be parallel.
func captureDefaultLog(t *testing.T) *logtest.Buffer {
	logger := slog.Default()
	output := log.Writer()
	flags := log.Flags()
	t.Cleanup(func() {
		slog.SetDefault(logger)
		log.SetOutput(output)
		log.SetFlags(flags)
	})
	var logged logtest.Buffer
	slog.SetDefault(logTo(&logged))
	return &logged
}

// A healthy holder with ten leases logs nothing. An outage causes warnings at growing intervals, one warning for all
// ten fences, and a summary at its end. Every line contains "level=".
func TestOutageWarnsByDefault(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		logged := captureDefaultLog(t)
		h := w.holder("r1", lease.NewSystemClock())
		for i := range 10 {
			acquire(t, h, strconv.Itoa(i))
		}
		time.Sleep(ttl)
		wantLogged(t, logged, 0, "level=")
		w.faulty.Partition()
		time.Sleep(ttl)
		wantLogged(t, logged, 1, outageWarning)
		wantLogged(t, logged, 1, "WARN msg=fenced")
		time.Sleep(time.Minute)
		wantLogged(t, logged, 4, outageWarning) // after 5, 10, 20 and 40 s
		w.faulty.Heal()
		time.Sleep(ttl)
		wantLogged(t, logged, 1, "lost=10")
		wantLogged(t, logged, 6, "level=") // four about the outage, the first fence, and the summary
	})
}

func TestRejectedRenewalsWarnOnceAMinute(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		logged := captureDefaultLog(t)
		store := leasetest.Override{Store: w.memory, OnRenew: func(context.Context, lease.RenewRequest) (lease.Result, error) {
			return lease.Result{}, &lease.InvalidError{Field: "ttl"}
		}}
		acquire(t, newHolder(t, store, holder.Config{Owner: "r1", TTL: ttl, Clock: lease.NewSystemClock()}), testKey)
		for minutes := 1; minutes <= 2; minutes++ {
			time.Sleep(time.Minute)
			wantLogged(t, logged, minutes, `WARN msg="renewals failed`)
		}
	})
}

// Twice, ten leases are released behind the holder's back. Each time, it must warn once.
func TestLeasesLostTogetherWarnOnce(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		logged := captureDefaultLog(t)
		h := w.holder("r1", lease.NewSystemClock())
		for round := 1; round <= 2; round++ {
			for i := range 10 {
				l := acquire(t, h, strconv.Itoa(i))
				_, err := w.memory.Release(t.Context(), lease.ReleaseRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()})
				require.NoError(t, err, "release")
			}
			time.Sleep(ttl)
			wantLogged(t, logged, round, "WARN msg=lost")
		}
	})
}
