package logqueue_test

import (
	"bytes"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/test/logtest"
)

// blockingWriter blocks writes until open is closed.
type blockingWriter struct {
	open chan struct{}
	text bytes.Buffer
}

func (p *blockingWriter) Write(b []byte) (int, error) {
	<-p.open
	return p.text.Write(b)
}

// The first record blocks the destination. Each level may queue 4 MiB, so two of the five large info records
// fit, and the warning still does.
func TestFullQueueDropsRecordsOfOneLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &blockingWriter{open: make(chan struct{})}
		log := logqueue.New(slog.New(slog.NewTextHandler(out, nil)))
		log.WithGroup("g").With("a", 1).Info("first")
		synctest.Wait()
		large := strings.Repeat("x", 2<<20)
		for i := range 5 {
			log.Debug("disabled", "text", large)
			log.Info("large", "i", i, "text", large)
		}
		log.Warn("important")
		close(out.open)
		log.Flush()
		log.Info("last")
		log.Flush()

		const want = `level=INFO msg=first g.a=1
level=INFO msg=large i=0 text=
level=INFO msg=large i=1 text=
level=WARN msg="dropped log records because the logger is too slow" dropped=3 dropped_level=INFO
level=WARN msg=important
level=INFO msg=last
`
		if got := regexp.MustCompile(`time=\S+ `).ReplaceAllString(strings.ReplaceAll(out.text.String(), large, ""), ""); got != want {
			t.Errorf("got:\n%swant:\n%s", got, want)
		}
	})
}

// Two loggers share a queue whose destination is blocked. Both flushes together must take one second.
func TestFlushWaitsForBlockedHandlerOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := logqueue.New(slog.New(logtest.Blocked(t.Context())))
		shared := logqueue.New(log.Logger)
		began := time.Now()
		for _, l := range []logqueue.Logger{shared, log} {
			l.Info("blocked")
			l.Flush()
			if took := time.Since(began); took != time.Second {
				t.Errorf("flushing took %v, want 1s", took)
			}
		}
	})
}

func TestNilLoggerSendsOnlyWarningsToDefault(t *testing.T) {
	defer slog.SetDefault(slog.Default())
	synctest.Test(t, func(t *testing.T) {
		out := &blockingWriter{open: make(chan struct{})}
		slog.SetDefault(slog.New(slog.NewTextHandler(out, nil)))
		log := logqueue.New(logqueue.New(nil).With("key", "k"))
		log.Info("held")
		log.Warn("fenced")
		close(out.open)
		log.Flush()
		if got := out.text.String(); strings.Contains(got, "held") || !strings.Contains(got, "fenced library=leasenode") {
			t.Errorf("logged %q, want only the warning", got)
		}
	})
}
