package storage_test

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// The watchdog calls Config.OnHang when a single disk operation has been in progress for over a minute. These tests run
// on the fake clock of a synctest bubble, so their sleeps take no real time.

// slow is a backend whose writes are delayed, or hang until released.
type slow struct {
	storage.Backend
	delay atomic.Int64 // a time.Duration
	hang  atomic.Pointer[chan struct{}]
}

func (m *slow) Write(c storage.LogChange) error {
	if hang := m.hang.Load(); hang != nil {
		<-*hang
	}
	time.Sleep(time.Duration(m.delay.Load()))
	return m.Backend.Write(c)
}

// slowStorage runs the stores on a slow disk, in a synctest bubble.
type slowStorage struct {
	*storage.Stores
	cfg      storage.Config
	slow     *slow
	isLeader atomic.Bool
	// hungAt and hangErr record the call to OnHang.
	mu      sync.Mutex
	hungAt  time.Time
	hangErr *storage.HangError
	index   uint64
}

func openSlow(t *testing.T, change func(*storage.Config)) *slowStorage {
	t.Helper()
	p := &slowStorage{slow: &slow{}}
	p.cfg = config(t, memdir.New(t))
	p.cfg.IsLeader = p.isLeader.Load
	p.cfg.Wrap = func(m storage.Backend) storage.Backend {
		p.slow.Backend = m
		return p.slow
	}
	p.cfg.OnHang = func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.hungAt = time.Now()
		if !errors.As(err, &p.hangErr) {
			t.Errorf("OnHang(%v), want a HangError", err)
		}
	}
	if change != nil {
		change(&p.cfg)
	}
	s, err := storage.Open(p.cfg)
	require.NoError(t, err)
	p.Stores = s
	return p
}

// write writes one entry after another for d.
func (p *slowStorage) write(t *testing.T, d time.Duration) {
	t.Helper()
	for began := time.Now(); time.Since(began) < d; {
		p.index++
		require.NoError(t, p.Logs.StoreLog(entry(p.index, 1)))
	}
}

// hangFor makes one write hang for d. It returns the delay until OnHang was called, or 0.
func (p *slowStorage) hangFor(t *testing.T, d time.Duration) time.Duration {
	t.Helper()
	release := make(chan struct{})
	p.slow.hang.Store(&release)
	began := time.Now()
	done := make(chan error, 1)
	p.index++
	go func() { done <- p.Logs.StoreLog(entry(p.index, 1)) }()
	time.Sleep(d)
	p.slow.hang.Store(nil)
	close(release)
	require.NoError(t, <-done)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hangErr == nil {
		return 0
	}
	return p.hungAt.Sub(began)
}

// Slow writes do not fire the watchdog, even if they take 59 s each. One that hangs for over a minute does.
func TestWatchdogFiresAfterOneMinute(t *testing.T) {
	for _, isLeader := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := openSlow(t, nil)
			p.isLeader.Store(isLeader)
			for _, delay := range []time.Duration{500 * time.Millisecond, 8 * time.Second, 59 * time.Second} {
				p.slow.delay.Store(int64(delay))
				p.write(t, 70*time.Second)
			}
			p.slow.delay.Store(0)
			if after := p.hangFor(t, 70*time.Second); after < time.Minute || after > 61*time.Second {
				t.Errorf("leader %v: OnHang was called after %v with %v, want after 1m", isLeader, after, p.hangErr)
			}
			closeStores(t, p.Stores)
		})
	}
}

// The process is paused for 90 s during each of five writes. That must not look like a hung disk, so the watchdog
// counts its own wake-ups instead of reading the clock. The test simulates a pause by sending no wake-ups. The metric
// does use the clock, and must show 5 × 90 s.
func TestWatchdogIgnoresProcessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wakeUps := make(chan time.Time)
		wake := func() {
			wakeUps <- time.Now()
			synctest.Wait() // let the watchdog finish its check before the next write begins
		}
		p := openSlow(t, func(cfg *storage.Config) { cfg.Wake = wakeUps })
		for range 5 {
			release := make(chan struct{})
			p.slow.hang.Store(&release)
			var call sync.WaitGroup
			p.index++
			call.Go(func() { assert.NoError(t, p.Logs.StoreLog(entry(p.index, 1))) })
			synctest.Wait()
			wake()
			wake()
			time.Sleep(90 * time.Second) // the pause
			wake()
			p.slow.hang.Store(nil)
			close(release)
			call.Wait()
			wake()
		}
		if p.hangErr != nil {
			t.Error(p.hangErr)
		}
		if delay := storageSeconds(t, p.cfg, "write"); delay < 5*89 || delay > 5*91 {
			t.Errorf("total write time = %v s, want about 450", delay)
		}
		closeStores(t, p.Stores)
	})
}

// If the log file is on the hung disk, logging blocks too, and the watchdog must still fire. Here the logger blocks on
// a pipe that the test reads only at the end.
func TestWatchdogFiresWithBlockedLogger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck, written := io.Pipe()
		p := openSlow(t, func(cfg *storage.Config) {
			cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: written})
		})
		if after := p.hangFor(t, 70*time.Second); after < time.Minute || after > 61*time.Second {
			t.Errorf("OnHang was called after %v, want 1m", after)
		}
		if hangs := gaugeValue(t, p.cfg, "leasenode_storage_hangs_total"); hangs != 1 {
			t.Errorf("leasenode_storage_hangs_total = %v, want 1", hangs)
		}
		line := make([]byte, 4096)
		n, err := stuck.Read(line)
		if err != nil || !bytes.Contains(line[:n], []byte("disk hung")) {
			t.Errorf("log line = %q, %v; want disk hung", line[:n], err)
		}
		require.NoError(t, stuck.Close()) // the stall is logged too
		closeStores(t, p.Stores)
	})
}

// storageSeconds returns the time that all calls of an operation took.
func storageSeconds(t *testing.T, cfg storage.Config, op string) float64 {
	t.Helper()
	families, err := cfg.Registry.(prometheus.Gatherer).Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == "leasenode_storage_op_seconds" && m.GetLabel()[0].GetValue() == op {
				return m.GetHistogram().GetSampleSum()
			}
		}
	}
	t.Fatalf("no samples for operation %q", op)
	return 0
}

// gaugeValue returns the value of a metric without labels.
func gaugeValue(t *testing.T, cfg storage.Config, name string) float64 {
	t.Helper()
	return metricValue(t, cfg, name, "")
}

// metricValue returns the value of a gauge or counter. An empty label matches any.
func metricValue(t *testing.T, cfg storage.Config, name, label string) float64 {
	t.Helper()
	families, err := cfg.Registry.(prometheus.Gatherer).Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && (label == "" || m.GetLabel()[0].GetValue() == label) {
				return m.GetGauge().GetValue() + m.GetCounter().GetValue() // the absent kind reads as 0
			}
		}
	}
	t.Fatalf("metric %s not found", name)
	return 0
}

func TestWatchdogLogsStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		p := openSlow(t, func(c *storage.Config) { c.Logger = hclog.New(&hclog.LoggerOptions{Output: &log}) })
		defer closeStores(t, p.Stores)
		logOf := func(stall time.Duration) string {
			log.Reset()
			p.hangFor(t, stall)
			synctest.Wait()
			return log.String()
		}
		assert.Empty(t, logOf(800*time.Millisecond))
		assert.Regexp(t, `WARN.*the disk has stalled.*duration=1.2s\n$`, logOf(1200*time.Millisecond))
		assert.Empty(t, logOf(1200*time.Millisecond), "a repetition")
		assert.Contains(t, logOf(3*time.Second), "duration=3s", "a longer stall")
		time.Sleep(time.Minute)
		assert.Contains(t, logOf(1200*time.Millisecond), "duration=1.2s", "a minute later")
	})
}
