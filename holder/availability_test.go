package holder_test

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// logBuffer is a log that can be read while it is written.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func logTo(b *logBuffer) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// says holds that the log has that many lines with the words.
func says(t *testing.T, log *logBuffer, times int, words string) {
	t.Helper()
	synctest.Wait() // for queued records
	if got := strings.Count(log.String(), words); got != times {
		t.Errorf("the log says %d times %q, want %d:\n%s", got, words, times, log)
	}
}

const complaint = "level=WARN msg=\"the cluster is unavailable: no node responds, or there is no leader"

func TestRenewalsThatNobodyAnswersAreToldOf(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var log logBuffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = logTo(&log) })
		acquire(t, h, aKey)
		w.faulty.Partition()
		time.Sleep(ttl)
		says(t, &log, 1, complaint)
		w.faulty.Heal()
		time.Sleep(ttl)
		says(t, &log, 1, "the cluster is available again")
		h.Close()
	})
}

// A failure now and then, with answers between them, is no reason to worry.
func TestFailuresBetweenAnswersAreNoOutage(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var log logBuffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = logTo(&log) })
		l := acquire(t, h, aKey)
		for range 20 {
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
			_ = l.Renew(t.Context())
			time.Sleep(time.Second)
			succeed(t, "renew", l.Renew(t.Context()))
		}
		says(t, &log, 0, complaint)
		says(t, &log, 0, "available again")
		h.Close()
	})
}

func TestTriesToAcquireThatFailAreCounted(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		h := w.holder("r1", lease.NewSystemClock())
		acquire(t, h, aKey)
		want(t, "failed", h.Stats().Failed, 2)
	})
}
