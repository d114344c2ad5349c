package holder_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover Shutdown and Close. withLiveHarness runs a test in virtual time, with an in-memory store
// into which w.faulty injects faults. The TTL is 10 s and the margin 2 s, which leaves a "window" of 8 s until
// the deadline. fence(err) formats why a lease is not held, as "reason, cause".
//
// acquireMany acquires shard/0, shard/1 and so on. changes.states records each state that a lease enters. overlapping
// starts each function once the previous one has blocked, and returns their errors.

// heldInStore returns the number of live leases in the store.
func (w *harness) heldInStore() int {
	w.t.Helper()
	n := 0
	req := lease.ListRequest{Selection: lease.HeldOnly, PageSize: lease.MaxPageSize}
	for {
		page, err := w.memory.List(context.WithoutCancel(w.t.Context()), req)
		assert.NoError(w.t, err) // also called from timers
		n += len(page.Results)
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			return n
		}
	}
}

// The holder cannot see the work under a lease from Acquire or Await. Work that has just passed its check has one
// margin to stop, whatever else has happened to the lease.
func TestShutdownKeepsKeyForMargin(t *testing.T) {
	type prepare func(*testing.T, *harness, *holder.Holder) *holder.Lease
	with := func(options ...holder.AcquireOption) prepare {
		return func(t *testing.T, _ *harness, h *holder.Holder) *holder.Lease {
			l, err := h.Await(t.Context(), testKey, options...)
			require.NoError(t, err)
			return l
		}
	}
	for name, prepare := range map[string]prepare{
		"acquire":         func(t *testing.T, _ *harness, h *holder.Holder) *holder.Lease { return acquire(t, h, testKey) },
		"await":           with(),
		"slot":            with(holder.WithSlots(2)),
		"shorter minimum": with(holder.WithAtLeast(margin/2), holder.WithWaitForNextRound()),
		"attached to the session": func(t *testing.T, _ *harness, h *holder.Holder) *holder.Lease {
			defer time.Sleep(3 * ttl)
			return acquire(t, h, testKey)
		},
		"evicted": func(t *testing.T, w *harness, h *holder.Holder) *holder.Lease {
			l := acquire(t, h, testKey)
			eviction := &lease.LostError{Record: lease.Record{Epoch: 1, Evicted: true}, Remaining: ttl}
			w.faulty.FailNext(leasetest.Renew, leasetest.Fault{Err: eviction})
			wantCode(t, "renew", l.Renew(t.Context()), lease.CodeLost)
			return l
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock())
				l := prepare(t, w, h)
				start := time.Now()
				require.NoError(t, h.Shutdown(t.Context()))
				assert.False(t, l.Held(), "held")
				assert.Zero(t, time.Since(start), "time for the shutdown")

				_, err := w.holder("r2", lease.NewSystemClock()).Await(t.Context(), l.Key())
				require.NoError(t, err)
				assert.GreaterOrEqual(t, time.Since(start), margin, "time until the next grant")
				assert.Less(t, time.Since(start), 2*margin, "time until the next grant")
			})
		})
	}
}

// OnChange gets a lease before Await returns it, so work can have begun by then. Here, Await is granted two slots, and
// cannot return until it has released the second.
func TestShutdownKeepsKeyBeforeAwaitReturns(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		slots := holder.WithSlots(2)
		rival := w.holder("r0", lease.NewSystemClock())
		for range 2 {
			l, err := rival.Acquire(t.Context(), testKey, slots)
			require.NoError(t, err)
			l.MarkWorkDone()
		}
		granted := make(chan *holder.Lease, 1)
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				if change.Fence == nil {
					granted <- change.Lease
				}
			}
		})
		w.faulty.AfterAcquire(func(lease.Result) { time.Sleep(time.Millisecond) }) // so that both are granted
		w.faulty.FailNext(leasetest.Release, leasetest.Fault{DelayBefore: margin / 4})
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{})
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{DelayBefore: margin / 2}) // Await ends first
		awaited := make(chan error, 1)
		go func() {
			_, err := h.Await(t.Context(), testKey, slots)
			awaited <- err
		}()
		synctest.Wait()
		require.NoError(t, rival.Shutdown(t.Context()))

		l := <-granted
		synctest.Wait()
		require.NoError(t, l.Check())
		require.Empty(t, awaited, "Await has returned")
		checked := time.Now()
		require.NoError(t, h.Shutdown(t.Context()))
		require.Error(t, <-awaited)
		stored, err := w.memory.Get(t.Context(), lease.GetRequest{Key: l.Key()})
		require.NoError(t, err)
		assert.GreaterOrEqual(t, time.Since(checked)+stored.Remaining, margin, "time for which the key stays taken")
	})
}

func TestShutdownFreesKeyWhoseWorkHasStopped(t *testing.T) {
	for name, stop := range map[string]func(*testing.T, *harness, *holder.Lease){
		"marked": func(t *testing.T, _ *harness, l *holder.Lease) {
			l.MarkWorkDone()
			assert.True(t, l.Held(), "held until the shutdown")
		},
		"release has failed": func(t *testing.T, w *harness, l *holder.Lease) {
			w.faulty.FailNext(leasetest.Release, leasetest.Fault{Err: lease.ErrUnavailable})
			wantCode(t, "release", l.Release(t.Context()), lease.CodeUnavailable)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock())
				acquire(t, h, "other")
				stop(t, w, acquire(t, h, testKey))
				require.NoError(t, h.Shutdown(t.Context()))
				assert.Zero(t, w.record().Remaining, "remaining")
				assert.Equal(t, 1, w.heldInStore(), "the other key is taken")
			})
		})
	}
}

func TestShutdownReleasesInBatches(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		leases := acquireMany(t, h, 2500)
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{LoseResponse: true})
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{Err: lease.ErrUnavailable})
		require.NoError(t, h.Shutdown(t.Context()))
		// A batch has up to 1,000 leases, and each of the two faults costs a retry.
		const batches, retries = 3, 2
		assert.Equal(t, batches+retries, w.faulty.Calls(leasetest.BatchRelease), "requests")
		assert.Zero(t, w.faulty.Calls(leasetest.Release), "single releases")
		time.Sleep(margin)
		assert.Zero(t, w.heldInStore(), "held at the store")
		for _, l := range leases {
			assert.Equal(t, "lease_released, released", fence(l.Check()), "check")
		}

		stats := h.Stats()
		assert.EqualValues(t, 2500, stats.Released, "released")
		assert.EqualValues(t, 2500, stats.Releasing, "releasing")
		assert.Zero(t, stats.Leases, "leases")
		_, err := h.Acquire(t.Context(), "shard/0")
		wantCode(t, "acquire", err, lease.CodeUnavailable)
		require.NoError(t, h.Shutdown(t.Context()), "shut down again")
	})
}

func TestShutdownReportsUnreleasedLeases(t *testing.T) {
	for name, startOutage := range map[string]func(*leasetest.Faulty){
		"partitioned": (*leasetest.Faulty).Partition,
		"hanging":     (*leasetest.Faulty).Hang,
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				var log bytes.Buffer
				var changes recorder
				h := w.holder("r1", lease.NewSystemClock(), changes.states, func(c *holder.Config) {
					c.Logger = slog.New(slog.NewTextHandler(&log, nil))
				})
				acquireMany(t, h, 5)
				time.Sleep(time.Second)
				startOutage(w.faulty)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()

				start := time.Now()
				err := h.Shutdown(ctx)
				assert.Equal(t, 2*time.Second, time.Since(start), "took")
				unreleased, ok := errors.AsType[*holder.NotReleasedError](err)
				if !ok || len(unreleased.Leases) != 5 {
					t.Fatalf("Shutdown = %v, want 5 unreleased leases", err)
				}

				for _, l := range unreleased.Leases {
					if l.Epoch != 1 || !strings.HasPrefix(l.Key, "shard/") || lease.CodeOf(l.Err) == "" {
						t.Errorf("unreleased lease = %+v, want a shard at epoch 1 with an error code", l)
					}
					// One second has passed before Shutdown, and two during it.
					assert.Equal(t, ttl-3*time.Second, l.Remaining, "remaining")
				}

				for _, part := range []string{
					"5 leases were not released and will expire",
					"at epoch 1 within 7s",
					"and 2 others",
				} {
					if !strings.Contains(err.Error(), part) {
						t.Errorf("%q is not in: %v", part, err)
					}
				}

				assert.Equal(t, 5, w.heldInStore(), "held at the store")
				assert.Equal(t, strings.Repeat("held; ", 5)+strings.Repeat("releasing; ", 4)+"releasing",
					changes.String(), "changes")
				assert.Zero(t, strings.Count(log.String(), "msg=released"), "logged releases")
				assert.Equal(t, 1, strings.Count(log.String(), "not_released=5"), "lines about the shutdown")
			})
		})
	}
}

func TestShutdownWithoutDeadlineReturnsAtExpiry(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquireMany(t, h, 3)
		w.faulty.Hang()
		start := time.Now()
		if _, ok := errors.AsType[*holder.NotReleasedError](h.Shutdown(t.Context())); !ok {
			t.Error("Shutdown did not return a NotReleasedError")
		}
		assert.Equal(t, ttl, time.Since(start), "took")
	})
}

// A renewal whose response was lost may have extended the lease by a whole TTL.
func TestShutdownRemainingIncludesUnacknowledgedRenewals(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		l := acquire(t, h, testKey)
		time.Sleep(time.Second)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{LoseResponse: true})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeOutcomeUnknown)
		w.faulty.Partition()
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		unreleased, ok := errors.AsType[*holder.NotReleasedError](h.Shutdown(ctx))
		if !ok || unreleased.Leases[0].Remaining < w.record().Remaining {
			t.Errorf("Shutdown = %v, want at least %v remaining", unreleased, w.record().Remaining)
		}
	})
}

// Shutdown cancels the work, and renews its lease until it returns.
func TestShutdownWaitsForWork(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		const workers = 50
		results := make(chan error, workers)
		for i := range workers {
			go func() {
				key := fmt.Sprintf("run/%d", i)
				results <- h.Run(t.Context(), key, func(ctx context.Context, l *holder.Lease) error {
					<-ctx.Done()
					time.Sleep(3 * ttl) // the lease stays held meanwhile
					assert.NoError(t, l.Check())
					return errWork
				})
			}()
		}

		synctest.Wait()
		acquireMany(t, h, 10)
		time.AfterFunc(margin, func() {
			assert.Equal(t, workers, w.heldInStore(), "held after idle leases are released")
		})

		require.NoError(t, h.Shutdown(t.Context()))
		for range workers {
			assert.Same(t, errWork, <-results, "run")
		}
		assert.Zero(t, w.heldInStore(), "held at the store")
		// The idle leases share one request, and each worker's lease may need its own.
		if n := w.faulty.Calls(leasetest.BatchRelease) + w.faulty.Calls(leasetest.Release); n > 1+workers {
			t.Errorf("Shutdown sent %d release requests, want at most 1 + %d", n, workers)
		}
	})
}

func TestShutdownDoesNotReleaseWhileWorkRuns(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		finish := make(chan struct{})
		done := make(chan error, 1)
		go func() {
			done <- h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
				<-finish
				return nil
			})
		}()

		synctest.Wait()
		other := acquire(t, h, "other")
		ctx, cancel := context.WithTimeout(t.Context(), margin)
		defer cancel()
		err := h.Shutdown(ctx)
		var unreleased *holder.NotReleasedError
		if assert.ErrorAs(t, err, &unreleased) && assert.Len(t, unreleased.Leases, 1) {
			assert.Equal(t, testKey, unreleased.Leases[0].Key)
		}
		assert.ErrorContains(t, err, "its work is still running")

		assert.Equal(t, "lease_released, released", fence(other.Check()), "the other")
		assert.Equal(t, 1, w.heldInStore(), "held at the store")
		close(finish)
		assert.Equal(t, "holder_closed, closed", fence(<-done), "run")
		assert.Zero(t, w.heldInStore(), "held when the work has returned")
	})
}

func TestShutdownCancelsWaitingRun(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		first := w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		done := make(chan error, 1)
		go func() {
			done <- h.Run(t.Context(), testKey, func(context.Context, *holder.Lease) error {
				t.Error("the work ran during shutdown")
				return nil
			})
		}()
		synctest.Wait()
		require.NoError(t, h.Shutdown(t.Context()))
		wantCode(t, "run", <-done, lease.CodeHeld)
		require.NoError(t, first.Check(), "the owner")
	})
}

// A grant that is in flight when Shutdown starts must be released unused.
func TestShutdownWaitsForInFlightGrant(t *testing.T) {
	const responseDelay, releaseDelay = time.Second, time.Second // latencies
	for _, c := range []struct {
		name         string
		timeout      time.Duration // Shutdown's timeout
		releaseErr   error         // the release's error
		wantDuration time.Duration
		wantErr      string // part of the expected error, if any
		wantListed   bool   // the error lists the lease, which requires that the grant has arrived
	}{
		{name: "released", timeout: ttl, wantDuration: responseDelay + releaseDelay},
		{
			name:         "release fails",
			timeout:      ttl,
			releaseErr:   lease.ErrUnavailable,
			wantDuration: responseDelay + 3*time.Second, // the holder retries a failed release for 3 s
			wantErr:      lease.ErrUnavailable.Error(),
			wantListed:   true,
		},
		{
			name:         "timeout during release",
			timeout:      responseDelay + releaseDelay/2,
			wantDuration: responseDelay + releaseDelay/2,
			wantErr:      "granted during shutdown",
			wantListed:   true,
		},
		{
			name:         "timeout before response",
			timeout:      responseDelay / 2,
			wantDuration: responseDelay / 2,
			wantErr:      lease.ErrOutcomeUnknown.Error(),
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock())
				w.faulty.FailAll(leasetest.Release, leasetest.Fault{DelayBefore: releaseDelay, Err: c.releaseErr})
				w.faulty.AfterAcquire(func(lease.Result) { time.Sleep(responseDelay) })
				acquired := make(chan error, 1)
				go func() {
					_, err := h.Acquire(t.Context(), testKey)
					acquired <- err
				}()

				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				start := time.Now()
				err := h.Shutdown(ctx)
				assert.Equal(t, c.wantDuration, time.Since(start), "took")
				if c.wantErr == "" {
					assert.NoError(t, err)
				} else {
					assert.ErrorContains(t, err, c.wantErr)
				}

				unreleased, listed := errors.AsType[*holder.NotReleasedError](err)
				assert.Equal(t, c.wantListed, listed, "a lease is left")
				if listed {
					require.Len(t, unreleased.Leases, 1)
					assert.EqualValues(t, 1, unreleased.Leases[0].Epoch)
					assert.Equal(t, ttl-c.wantDuration, unreleased.Leases[0].Remaining)
				}
				wantCode(t, "acquire", <-acquired, lease.CodeUnavailable)
				assert.Equal(t, c.releaseErr == nil, w.record().Remaining == 0, "released in the store")
			})
		})
	}
}

func TestShutdownIsSafeForConcurrentUse(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquireMany(t, h, 10)
		go func() {
			_ = h.Run(t.Context(), testKey, func(ctx context.Context, _ *holder.Lease) error {
				<-ctx.Done()
				time.Sleep(ttl)
				return nil
			})
		}()

		synctest.Wait()
		errs := overlapping(t,
			func() error { return h.Shutdown(t.Context()) },
			func() error { return h.Shutdown(t.Context()) },
			func() error { return h.Shutdown(t.Context()) })
		for _, err := range errs {
			require.NoError(t, err, "shut down")
		}
		assert.Zero(t, w.heldInStore(), "held at the store")
	})
}

// A second call, such as a deferred one after a signal handler's, waits for the first unless its
// own context ends.
func TestSecondShutdownWaitsForTheFirst(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		for _, l := range acquireMany(t, h, 10) {
			l.MarkWorkDone()
		}
		w.faulty.FailAll(leasetest.BatchRelease, leasetest.Fault{DelayBefore: ttl / 10})
		short, cancel := context.WithTimeout(t.Context(), ttl/100)
		defer cancel()

		errs := overlapping(t,
			func() error { return h.Shutdown(t.Context()) },
			func() error {
				err := h.Shutdown(t.Context())
				assert.Zero(t, w.heldInStore(), "held at the store when the second returns")
				return err
			},
			func() error { return h.Shutdown(short) })
		require.NoError(t, errs[0], "the first")
		require.NoError(t, errs[1], "the second")
		if !errors.Is(errs[2], context.DeadlineExceeded) || !errors.Is(errs[2], lease.ErrUnavailable) {
			t.Errorf("Shutdown with a short timeout = %v, want DeadlineExceeded and ErrUnavailable", errs[2])
		}
	})
	withLiveHarness(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		acquireMany(t, h, 10)
		w.faulty.Partition()
		shutdown := func() error { return h.Shutdown(t.Context()) }
		for _, err := range overlapping(t, shutdown, shutdown) {
			unreleased, ok := errors.AsType[*holder.NotReleasedError](err)
			if !ok || len(unreleased.Leases) != 10 {
				t.Errorf("Shutdown in an outage = %v, want 10 unreleased leases", err)
			}
		}
	})
}

func TestCloseReportsUnreleasedLeases(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
		var log bytes.Buffer
		var changes recorder
		h := w.holder("r1", lease.NewSystemClock(), changes.states, func(c *holder.Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, nil))
		})
		l := acquireMany(t, h, 3)[0]
		h.Close()
		assert.Equal(t, "holder_closed, closed", fence(l.Check()), "check")
		assert.Equal(t, "held; held; held; closed; closed; closed", changes.String(), "changes")
		assert.Equal(t, 3, w.heldInStore(), "held at the store")
		assert.Zero(t, h.Stats().Released, "released")
		assert.EqualValues(t, 3, h.Stats().Closed, "closed")
		assert.Zero(t, strings.Count(log.String(), "released"), "logged releases")
		assert.Equal(t, 1, strings.Count(log.String(), "leases=3"), "logged warnings")
		require.NoError(t, l.Release(t.Context()), "release after close")
		assert.Equal(t, 2, w.heldInStore(), "held at the store")
		assert.EqualValues(t, 1, h.Stats().Released, "released")
	})
}

// An outage fences many leases, but the holder logs only the first fence, and a summary at the end. The leases resume
// if the outage ends within the margin, and are lost if it outlasts the TTL.
func TestOutageLogsAreAggregated(t *testing.T) {
	for name, c := range map[string]struct {
		outage  time.Duration
		summary string
	}{
		"resumed": {window + margin/2, "level=INFO msg=\"no leases remain fenced\""},
		"lost":    {2 * ttl, "level=WARN msg=\"leases were lost\""},
	} {
		t.Run(name, func(t *testing.T) {
			withLiveHarness(t, func(t *testing.T, w *harness) {
				var log bytes.Buffer
				h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
					c.Logger = slog.New(slog.NewTextHandler(&log, nil))
				})
				leases := testsize.Pick(200, 30)
				acquireMany(t, h, leases)
				synctest.Wait() // for the log
				log.Reset()
				w.faulty.Partition()
				time.Sleep(c.outage)
				w.faulty.Heal()
				time.Sleep(ttl)
				synctest.Wait()
				stats := h.Stats()
				text := log.String()
				assert.Equal(t, uint64(leases), stats.Fenced, "fenced")
				summary := fmt.Sprintf("fenced=%d resumed=%d lost=%d abandoned=0", leases, stats.Resumed, stats.Lost)
				for _, once := range []string{"msg=fenced", c.summary, summary} {
					assert.Equal(t, 1, strings.Count(text, once), "%q in: %.2000s", once, text)
				}
				assert.LessOrEqual(t, strings.Count(text, "\n"), 5, "lines in: %.2000s", text)
			})
		})
	}
}
