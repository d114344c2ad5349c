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

	"github.com/leasenode/leasenode/internal/bubble"
	"github.com/leasenode/leasenode/internal/memdir"
	"github.com/leasenode/leasenode/internal/testsize"
	"github.com/leasenode/leasenode/raftnet/storage"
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
	cfg   storage.Config
	slow  *slow
	leads atomic.Bool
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
	p.cfg.Leads = p.leads.Load
	p.cfg.Wrap = func(m storage.Backend) storage.Backend { p.slow.Backend = m; return p.slow }
	p.cfg.End = func(err error) {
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

func TestALeaderWhoseDiskHangsEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for point := range 12 { // at different times relative to the wake-ups
			p := openSlow(t, nil)
			p.leads.Store(true)
			p.slow.took.Store(int64(testsize.Pick(5*time.Millisecond, 55*time.Millisecond)))
			p.write(t, time.Duration(point)*330*time.Millisecond)
			after := p.hangFor(t, 10*time.Second)
			if after < 5*time.Second || after > 6*time.Second || p.why.Role != storage.RoleLeader {
				t.Errorf("point %d: ended after %v: %v", point, after, p.why)
			}
			closeStores(t, p.Stores)
		}
	})
}

func TestALeaderOutlivesShortStalls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := openSlow(t, nil)
		p.leads.Store(true)
		p.slow.took.Store(int64(20 * time.Millisecond))
		for range testsize.Pick(10, 2) {
			if after := p.hangFor(t, 4*time.Second); after > 0 {
				t.Fatalf("a stall of 4 s ended it after %v: %v", after, p.why)
			}
			p.write(t, 4*time.Second)
		}
		closeStores(t, p.Stores)
	})
}

func TestALeaderOnADiskOfThreeSecondsEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := openSlow(t, nil)
		p.leads.Store(true)
		p.slow.took.Store(int64(3 * time.Second))
		p.write(t, 12*time.Second)
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.why == nil {
			t.Error("it goes on")
		}
		closeStores(t, p.Stores)
	})
}

// A busy disk does not count as hanging as long as each call is short.
func TestABusyDiskDoesNotHang(t *testing.T) {
	for _, took := range []time.Duration{testsize.Pick(10*time.Millisecond, 35*time.Millisecond), 60 * time.Millisecond, 99 * time.Millisecond} {
		bubble.Test(t, func(t *testing.T) {
			p := openSlow(t, nil)
			p.leads.Store(true)
			p.slow.took.Store(int64(took))
			p.write(t, 12*time.Second)
			if p.why != nil {
				t.Errorf("with calls of %v: %v", took, p.why)
			}
			closeStores(t, p.Stores)
		})
	}
}

func TestAFollowerEndsOnlyAfterThirtySeconds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := openSlow(t, nil)
		if after := p.hangFor(t, 29*time.Second); after > 0 {
			t.Errorf("ended after %v: %v", after, p.why)
		}
		p.slow.took.Store(int64(3 * time.Second)) // slow for a long time, but no single call hangs
		p.write(t, time.Minute)
		p.slow.took.Store(0)
		if after := p.hangFor(t, 40*time.Second); after < 30*time.Second || after > 31*time.Second || p.why.Role != storage.RoleFollower {
			t.Errorf("ended after %v: %v", after, p.why)
		}
		closeStores(t, p.Stores)
	})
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
		p.leads.Store(true)
		for range 20 {
			release := make(chan struct{})
			p.slow.hang.Store(&release)
			var call sync.WaitGroup
			p.index++
			call.Go(func() { must(t, p.Logs.StoreLog(entry(p.index, 1))) })
			synctest.Wait()
			wake()
			wake()
			time.Sleep(30 * time.Second) // the stop
			wake()
			p.slow.hang.Store(nil)
			close(release)
			call.Wait()
			wake()
		}
		if p.why != nil {
			t.Error(p.why)
		}
		if took := storageSeconds(t, p.cfg, "write"); took < 20*29 || took > 20*31 {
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
		p.leads.Store(true)
		if after := p.hangFor(t, 10*time.Second); after < 5*time.Second || after > 6*time.Second {
			t.Errorf("ended after %v", after)
		}
		if hangs := testGauge(t, p.cfg, "leasenode_storage_hangs_total"); hangs != 1 {
			t.Errorf("%v hangs are counted", hangs)
		}
		line := make([]byte, 4096)
		n, err := stuck.Read(line)
		if err != nil || !bytes.Contains(line[:n], []byte("the disk hangs")) {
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
