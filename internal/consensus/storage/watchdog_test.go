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

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// slow is a backend whose writes take a given time or, while it hangs, until it is released.
type slow struct {
	storage.Backend
	took atomic.Int64 // a time.Duration
	hang atomic.Pointer[chan struct{}]
}

func (m *slow) Write(c storage.LogChange) error {
	if hang := m.hang.Load(); hang != nil {
		<-*hang
	}
	time.Sleep(time.Duration(m.took.Load()))
	return m.Backend.Write(c)
}

// slowStorage is a storage on a slow disk, in a synctest bubble.
type slowStorage struct {
	*storage.Stores
	cfg      storage.Config
	slow     *slow
	isLeader atomic.Bool
	// ended and why are the time and the reason of the call to End.
	mu    sync.Mutex
	ended time.Time
	why   *storage.HangError
	index uint64
}

func openSlow(t *testing.T, change func(*storage.Config)) *slowStorage {
	t.Helper()
	p := &slowStorage{slow: &slow{}}
	p.cfg = config(t, memdir.New(t))
	p.cfg.IsLeader = p.isLeader.Load
	p.cfg.Wrap = func(m storage.Backend) storage.Backend { p.slow.Backend = m; return p.slow }
	p.cfg.OnHang = func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.ended = time.Now()
		if !errors.As(err, &p.why) {
			t.Errorf("ended with %v", err)
		}
	}
	if change != nil {
		change(&p.cfg)
	}
	s, err := storage.Open(p.cfg)
	must(t, err)
	p.Stores = s
	return p
}

// write writes one entry after another for d.
func (p *slowStorage) write(t *testing.T, d time.Duration) {
	t.Helper()
	for began := time.Now(); time.Since(began) < d; {
		p.index++
		must(t, p.Logs.StoreLog(entry(p.index, 1)))
	}
}

// hangFor makes one write hang for d. It returns the time after which End was called, 0 if it
// was not.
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
	must(t, <-done)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.why == nil {
		return 0
	}
	return p.ended.Sub(began)
}

func TestOnlyACallThatHangsForAMinuteEndsTheProcess(t *testing.T) {
	for _, isLeader := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			p := openSlow(t, nil)
			p.isLeader.Store(isLeader)
			for _, took := range []time.Duration{500 * time.Millisecond, 8 * time.Second, 59 * time.Second} {
				p.slow.took.Store(int64(took))
				p.write(t, 70*time.Second)
			}
			p.slow.took.Store(0)
			if after := p.hangFor(t, 70*time.Second); after < time.Minute || after > 61*time.Second {
				t.Errorf("leader %v: ended %v after the hang began: %v", isLeader, after, p.why)
			}
			closeStores(t, p.Stores)
		})
	}
}

// A stopped process has no wake-ups, and one when it continues. By the clock, a call then took
// as long as the process was stopped.
func TestAStoppedProcessIsNotTakenForAHangingDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		wakeUps := make(chan time.Time)
		wake := func() {
			wakeUps <- time.Now()
			synctest.Wait() // or the watchdog may see the next call already
		}
		p := openSlow(t, func(cfg *storage.Config) { cfg.Wake = wakeUps })
		for range 5 {
			release := make(chan struct{})
			p.slow.hang.Store(&release)
			var call sync.WaitGroup
			p.index++
			call.Go(func() { must(t, p.Logs.StoreLog(entry(p.index, 1))) })
			synctest.Wait()
			wake()
			wake()
			time.Sleep(90 * time.Second) // the stop
			wake()
			p.slow.hang.Store(nil)
			close(release)
			call.Wait()
			wake()
		}
		if p.why != nil {
			t.Error(p.why)
		}
		if took := storageSeconds(t, p.cfg, "write"); took < 5*89 || took > 5*91 {
			t.Errorf("the calls took %v s", took)
		}
		closeStores(t, p.Stores)
	})
}

// The log can be a file on the hanging disk.
func TestAHangEndsTheProcessEvenIfItCannotLog(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		stuck, written := io.Pipe()
		p := openSlow(t, func(cfg *storage.Config) {
			cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: written})
		})
		if after := p.hangFor(t, 70*time.Second); after < time.Minute || after > 61*time.Second {
			t.Errorf("ended after %v", after)
		}
		if hangs := testGauge(t, p.cfg, "leasenode_storage_hangs_total"); hangs != 1 {
			t.Errorf("%v hangs are counted", hangs)
		}
		line := make([]byte, 4096)
		n, err := stuck.Read(line)
		if err != nil || !bytes.Contains(line[:n], []byte("disk hung")) {
			t.Errorf("%q, %v", line[:n], err)
		}
		closeStores(t, p.Stores)
	})
}

// storageSeconds returns the time that all calls of an operation took.
func storageSeconds(t *testing.T, cfg storage.Config, op string) float64 {
	t.Helper()
	families, err := cfg.Registry.(prometheus.Gatherer).Gather()
	must(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == "leasenode_storage_op_seconds" && m.GetLabel()[0].GetValue() == op {
				return m.GetHistogram().GetSampleSum()
			}
		}
	}
	t.Fatalf("there are no calls %q", op)
	return 0
}

// testGauge returns the value of a metric without labels.
func testGauge(t *testing.T, cfg storage.Config, name string) float64 {
	t.Helper()
	return testMetric(t, cfg, name, "")
}

// testMetric returns the gauge or counter of that name that has this label, if any.
func testMetric(t *testing.T, cfg storage.Config, name, label string) float64 {
	t.Helper()
	families, err := cfg.Registry.(prometheus.Gatherer).Gather()
	must(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && (label == "" || m.GetLabel()[0].GetValue() == label) {
				return m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	t.Fatalf("there is no metric %s", name)
	return 0
}
