package holder_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func logTo(b *logtest.Buffer) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// wantLogged checks how many times words occur in the log.
func wantLogged(t *testing.T, log *logtest.Buffer, times int, words string) {
	t.Helper()
	synctest.Wait() // for queued records
	if got := strings.Count(log.String(), words); got != times {
		t.Errorf("log has %d occurrences of %q, want %d:\n%s", got, words, times, log)
	}
}

const outageWarning = "level=WARN msg=\"the cluster seems unavailable; check its nodes, the network, and whether this process is short of CPU"

func TestRenewTimeoutIsLogged(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var log logtest.Buffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = logTo(&log) })
		acquire(t, h, testKey)
		w.faulty.Partition()
		time.Sleep(ttl)
		wantLogged(t, &log, 1, outageWarning)
		w.faulty.Heal()
		time.Sleep(ttl)
		wantLogged(t, &log, 1, "the cluster is available again")
		h.Close()
	})
}

func TestIntermittentFailuresAreNotLoggedAsOutage(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var log logtest.Buffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = logTo(&log) })
		l := acquire(t, h, testKey)
		for range 20 {
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
			_ = l.Renew(t.Context())
			time.Sleep(time.Second)
			require.NoError(t, l.Renew(t.Context()))
		}
		wantLogged(t, &log, 0, outageWarning)
		wantLogged(t, &log, 0, "available again")
		h.Close()
	})
}

func TestStatsCountFailedAcquireAttempts(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, testKey)
		assert.EqualValues(t, 2, h.Stats().Failed, "failed")
	})
}
