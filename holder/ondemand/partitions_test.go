package ondemand_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests have the workers of docs/guides/partitions.md, and check its table of faults.

const stepTimeout = 5 * time.Second

type workers struct {
	*testing.T
	keys      []string
	replicas  []*ondemand.Replica[struct{}]
	isCutOff  [3]atomic.Bool // from the database
	poisoned  atomic.Value   // a key
	isRefused atomic.Bool    // each step of each worker
	timeout   atomic.Int64   // of a step, if it is not stepTimeout

	mu      sync.Mutex
	stepped map[string]time.Time
	longest map[string]time.Duration // between two steps
}

func withWorkers(t *testing.T, test func(*workers)) {
	for _, partitions := range []int{64, 1024} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			if partitions > 64 {
				testsize.Full(t, "simulates many steps")
			}
			synctest.Test(t, func(t *testing.T) {
				w := &workers{T: t, stepped: map[string]time.Time{}, longest: map[string]time.Duration{}}
				for i := range partitions {
					w.keys = append(w.keys, fmt.Sprint("jobs/", i))
				}
				clock := lease.NewSystemClock()
				cluster := leasetest.NewMemory(clock)
				for i := range w.isCutOff {
					r, err := ondemand.New(cluster, ondemand.Config[struct{}]{
						Service: "jobs", Keys: w.keys, Work: w.work(i), Holder: holder.Config{Clock: clock, Logger: slog.New(slog.DiscardHandler)},
					})
					require.NoError(t, err)
					t.Cleanup(func() { assert.NoError(t, r.Shutdown(context.Background())) })
					w.replicas = append(w.replicas, r)
					time.Sleep(time.Duration(i) * time.Second)
				}
				w.run(45 * time.Second)
				w.requireBalance()
				test(w)
			})
		})
	}
}

func (w *workers) work(worker int) ondemand.Hook[struct{}] {
	return func(ctx context.Context, l *holder.Lease, _ *struct{}) error {
		for ctx.Err() == nil {
			switch {
			case w.isCutOff[worker].Load():
				wakeup.Sleep(ctx, cmp.Or(time.Duration(w.timeout.Load()), stepTimeout))
				return context.DeadlineExceeded
			case w.poisoned.Load() == l.Key(), w.isRefused.Load():
				return errors.New("bad job")
			}
			w.note(l.Key())
			wakeup.Sleep(ctx, 500*time.Millisecond+rand.N(250*time.Millisecond))
		}
		return nil
	}
}

func (w *workers) note(key string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last, ok := w.stepped[key]; ok {
		w.longest[key] = max(w.longest[key], time.Since(last))
	}
	w.stepped[key] = time.Now()
}

// run returns the longest time for which a partition that is not poisoned has stood still meanwhile.
func (w *workers) run(d time.Duration) (longest time.Duration) {
	time.Sleep(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, key := range w.keys {
		if w.poisoned.Load() != key {
			longest = max(longest, w.longest[key], time.Since(w.stepped[key]))
		}
	}
	clear(w.longest)
	return longest
}

func (w *workers) requireBalance() {
	for _, r := range w.replicas {
		require.InEpsilon(w, len(w.keys)/len(w.replicas), r.Metrics().Keys, 0.16)
	}
}

func TestPartitionsLeaveAWorkerWhoseStepsTimeOut(t *testing.T) {
	withWorkers(t, func(w *workers) {
		w.isCutOff[1].Store(true)
		assert.Less(w, w.run(stepTimeout+2*time.Second), stepTimeout+2*time.Second)
		assert.Zero(w, w.replicas[1].Metrics().Keys)

		epochs := func() (sum uint64) {
			for _, r := range w.replicas {
				sum += r.Holder().Stats().Acquired
			}
			return sum
		}
		before := epochs()
		assert.Less(w, w.run(time.Minute), stepTimeout+2*time.Second)
		assert.Less(w, epochs()-before, uint64(30), "it tries only a few partitions")

		w.isCutOff[1].Store(false)
		w.run(90 * time.Second)
		w.requireBalance()
	})
}

// Work that has run for long says nothing of its timeout, so a first try can be too short.
func TestWorkerWithALongTimeoutGetsItsShareBackAtMostOnce(t *testing.T) {
	for timeout, want := range map[time.Duration]int{9 * time.Second: 0, 30 * time.Second: 1} {
		withWorkers(t, func(w *workers) {
			w.timeout.Store(int64(timeout))
			w.isCutOff[1].Store(true)
			assert.Less(w, w.run(timeout+2*time.Second), timeout+2*time.Second)
			returns, hadShare := 0, false
			for range 60 {
				w.run(5 * time.Second)
				hasShare := w.replicas[1].Metrics().Keys > 1
				if hasShare && !hadShare {
					returns++
				}
				hadShare = hasShare
			}
			assert.Equal(w, want, returns, timeout)
			assert.False(w, hadShare, timeout)
		})
	}
}

func TestPoisonedPartitionStopsNoOther(t *testing.T) {
	withWorkers(t, func(w *workers) {
		w.poisoned.Store("jobs/7")
		assert.Less(w, w.run(time.Minute), time.Second)
		assert.NoError(w, w.replicas[0].Drain(w.Context()))
		assert.Less(w, w.run(20*time.Second), 2*time.Second, "the others still take over")
		w.poisoned.Store("")
		w.run(holder.DefaultTTL + 2*time.Second)
		assert.Less(w, w.run(time.Second), time.Second)
	})
}

func TestPartitionsResumeAfterAnOutageOfTheDatabase(t *testing.T) {
	withWorkers(t, func(w *workers) {
		for _, isDown := range []bool{true, false} {
			for i := range w.isCutOff {
				w.isCutOff[i].Store(isDown)
			}
			w.run(holder.DefaultTTL + 2*stepTimeout + 2*time.Second)
		}
		assert.Less(w, w.run(5*time.Second), time.Second)
	})
}

func TestWorkersAreBalancedSoonAfterARestartOfTheDatabase(t *testing.T) {
	withWorkers(t, func(w *workers) {
		w.isRefused.Store(true)
		w.run(800 * time.Millisecond)
		w.isRefused.Store(false)
		w.run(45 * time.Second)
		w.requireBalance()
	})
}
