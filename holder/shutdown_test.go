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

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// many has h acquire n keys.
func many(t *testing.T, h *holder.Holder, n int) []*holder.Lease {
	t.Helper()
	leases := make([]*holder.Lease, n)
	for i := range leases {
		leases[i] = acquire(t, h, fmt.Sprintf("k/%d", i))
	}
	return leases
}

// heldAt returns how many leases of the store are not over.
func (w *harness) heldAt() int {
	w.t.Helper()
	n, req := 0, lease.ListRequest{Selection: lease.HeldOnly, PageSize: lease.MaxPageSize}
	for {
		page, err := w.memory.List(context.WithoutCancel(w.t.Context()), req)
		if err != nil {
			w.t.Fatal(err)
		}
		n += len(page.Results)
		if req.PageToken = page.NextPageToken; req.PageToken == "" {
			return n
		}
	}
}

func TestShutdownGivesAllBackInFewRequests(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		leases := many(t, h, 2500)
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{LoseResponse: true})
		w.faulty.FailNext(leasetest.BatchRelease, leasetest.Fault{Err: lease.ErrUnavailable})
		succeed(t, "shut down", h.Shutdown(t.Context()))
		want(t, "requests", w.faulty.Calls(leasetest.BatchRelease), 3+2)
		want(t, "single releases", w.faulty.Calls(leasetest.Release), 0)
		want(t, "held at the store", w.heldAt(), 0)
		for _, l := range leases {
			want(t, "check", fence(l.Check()), "lease_released, released")
		}
		stats := h.Stats()
		want(t, "released", stats.Released, 2500)
		want(t, "releasing", stats.Releasing, 2500)
		want(t, "leases", stats.Leases, 0)
		_, err := h.Acquire(t.Context(), "k/0")
		wantCode(t, "acquire", err, lease.CodeUnavailable)
		succeed(t, "shut down again", h.Shutdown(t.Context()))
	})
}

func TestShutdownSaysWhatWasNotGivenBack(t *testing.T) {
	for name, begin := range map[string]func(*leasetest.Faulty){"refusing": (*leasetest.Faulty).Partition, "hanging": (*leasetest.Faulty).Hang} {
		t.Run(name, func(t *testing.T) {
			inLiveWorld(t, func(t *testing.T, w *harness) {
				var log bytes.Buffer
				var changes notes
				h := w.holder("r1", lease.NewSystemClock(), changes.states, func(c *holder.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
				many(t, h, 5)
				time.Sleep(time.Second)
				begin(w.faulty)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				start := time.Now()
				err := h.Shutdown(ctx)
				want(t, "took", time.Since(start), 2*time.Second)
				left, ok := errors.AsType[*holder.NotReleasedError](err)
				if !ok || len(left.Leases) != 5 {
					t.Fatalf("got %v", err)
				}
				for _, l := range left.Leases {
					if l.Epoch != 1 || !strings.HasPrefix(l.Key, "k/") || lease.CodeOf(l.Err) == "" {
						t.Errorf("%+v", l)
					}
					want(t, "remaining", l.Remaining, ttl-3*time.Second)
				}
				for _, part := range []string{"5 leases were not released and will expire", "at epoch 1 within 7s", "and 2 others"} {
					if !strings.Contains(err.Error(), part) {
						t.Errorf("%q is not in: %v", part, err)
					}
				}
				want(t, "held at the store", w.heldAt(), 5)
				want(t, "changes", changes.String(), strings.Repeat("held; ", 5)+strings.Repeat("releasing; ", 4)+"releasing")
				want(t, "lines that say released", strings.Count(log.String(), "msg=released"), 0)
				want(t, "lines about the shutdown", strings.Count(log.String(), "not_released=5"), 1)
			})
		})
	}
}

// Without a deadline it takes as long as there is something left of the leases.
func TestShutdownWithoutADeadlineEndsWithTheLeases(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		many(t, h, 3)
		w.faulty.Hang()
		start := time.Now()
		if _, ok := errors.AsType[*holder.NotReleasedError](h.Shutdown(t.Context())); !ok {
			t.Error("it does not say what was not given back")
		}
		want(t, "took", time.Since(start), ttl)
	})
}

// A renewal whose answer was not heard may have been done: the store can have the lease
// for a whole ttl.
func TestWhatIsLeftCountsRenewalsThatWereNotHeard(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		l := acquire(t, h, aKey)
		time.Sleep(time.Second)
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{LoseResponse: true})
		wantCode(t, "renew", l.Renew(t.Context()), lease.CodeOutcomeUnknown)
		w.faulty.Partition()
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		left, ok := errors.AsType[*holder.NotReleasedError](h.Shutdown(ctx))
		if !ok || left.Leases[0].Remaining < w.record().Remaining {
			t.Errorf("%v, and the store has it for %v", left, w.record().Remaining)
		}
	})
}

// The work of Run is ended first, and its lease renewed until it has returned.
func TestShutdownWaitsForWork(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		const works = 50
		results := make(chan error, works)
		for i := range works {
			go func() {
				results <- h.Run(t.Context(), fmt.Sprintf("run/%d", i), func(ctx context.Context, l *holder.Lease) error {
					<-ctx.Done()
					time.Sleep(3 * ttl) // it is not given away meanwhile
					succeed(t, "check", l.Check())
					return errWork
				})
			}()
		}
		synctest.Wait()
		many(t, h, 10)
		time.AfterFunc(time.Second, func() { want(t, "held, when nobody works under the others", w.heldAt(), works) })
		succeed(t, "shut down", h.Shutdown(t.Context()))
		for range works {
			want(t, "run", <-results, errWork)
		}
		want(t, "held at the store", w.heldAt(), 0)
		if n := w.faulty.Calls(leasetest.BatchRelease) + w.faulty.Calls(leasetest.Release); n > 1+works {
			t.Errorf("%d requests", n)
		}
	})
}

func TestShutdownDoesNotGiveAwayWhatIsWorkedUnder(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		finish, done := make(chan struct{}), make(chan error, 1)
		go func() {
			done <- h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { <-finish; return nil })
		}()
		synctest.Wait()
		other := acquire(t, h, "other")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := h.Shutdown(ctx)
		left, ok := errors.AsType[*holder.NotReleasedError](err)
		if !ok || len(left.Leases) != 1 || left.Leases[0].Key != aKey || !strings.Contains(err.Error(), "its work is still running") {
			t.Errorf("got %v", err)
		}
		want(t, "the other", fence(other.Check()), "lease_released, released")
		want(t, "held at the store", w.heldAt(), 1)
		close(finish)
		want(t, "run", fence(<-done), "holder_closed, closed")
		want(t, "held when the work has returned", w.heldAt(), 0)
	})
}

func TestWorkDoesNotBeginInAHolderThatShutsDown(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		first := w.hold("r0", lease.NewSystemClock())
		h := w.holder("r1", lease.NewSystemClock())
		done := make(chan error, 1)
		go func() {
			done <- h.Run(t.Context(), aKey, func(context.Context, *holder.Lease) error { t.Error("it began"); return nil })
		}()
		synctest.Wait()
		succeed(t, "shut down", h.Shutdown(t.Context()))
		wantCode(t, "run", <-done, lease.CodeHeld)
		succeed(t, "the owner", first.Check())
	})
}

// An answer that was on its way when the shutdown began grants a lease that nobody may use.
func TestShutdownWaitsForWhatIsGrantedDuringIt(t *testing.T) {
	const result, release = time.Second, time.Second // how long they take
	for _, c := range []struct {
		name  string
		time  time.Duration // that Shutdown has
		fails error         // the release does
		takes time.Duration
		why   string // what the error says; empty for none
	}{
		{"given back", ttl, nil, result + release, ""},
		{"not given back", ttl, lease.ErrUnavailable, result + 3*time.Second, lease.ErrUnavailable.Error()},
		{"no time for it", result + release/2, nil, result + release/2, "granted during shutdown"},
		{"no time for the answer", result / 2, nil, result / 2, lease.ErrOutcomeUnknown.Error()},
	} {
		t.Run(c.name, func(t *testing.T) {
			inLiveWorld(t, func(t *testing.T, w *harness) {
				h := w.holder("r1", lease.NewSystemClock())
				w.faulty.FailAll(leasetest.Release, leasetest.Fault{DelayBefore: release, Err: c.fails})
				w.faulty.AfterAcquire(func(lease.Result) { time.Sleep(result) })
				acquired := make(chan error, 1)
				go func() { _, err := h.Acquire(t.Context(), aKey); acquired <- err }()
				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), c.time)
				defer cancel()
				start := time.Now()
				err := h.Shutdown(ctx)
				want(t, "took", time.Since(start), c.takes)
				left, notReleased := errors.AsType[*holder.NotReleasedError](err)
				if (c.why == "") != (err == nil) || err != nil && !strings.Contains(err.Error(), c.why) {
					t.Errorf("shut down: %v", err)
				}
				want(t, "a lease is left", notReleased, c.why != "" && c.time > result)
				if notReleased && (len(left.Leases) != 1 || left.Leases[0].Epoch != 1 || left.Leases[0].Remaining != ttl-c.takes) {
					t.Errorf("what is left: %v", err)
				}
				wantCode(t, "acquire", <-acquired, lease.CodeUnavailable)
				want(t, "is back at the store in the end", w.record().Remaining == 0, c.fails == nil)
			})
		})
	}
}

func TestShutdownsAtOnceAllReturn(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		many(t, h, 10)
		go func() {
			_ = h.Run(t.Context(), aKey, func(ctx context.Context, _ *holder.Lease) error { <-ctx.Done(); time.Sleep(ttl); return nil })
		}()
		synctest.Wait()
		errs := overlapping(t,
			func() error { return h.Shutdown(t.Context()) },
			func() error { return h.Shutdown(t.Context()) },
			func() error { return h.Shutdown(t.Context()) })
		for _, err := range errs {
			succeed(t, "shut down", err)
		}
		want(t, "held at the store", w.heldAt(), 0)
	})
}

// A second call, as of a deferred one after that of a signal, does not return before the
// first has given everything back, unless its own context ends.
func TestASecondShutdownWaitsForTheFirst(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		many(t, h, 10)
		w.faulty.FailAll(leasetest.BatchRelease, leasetest.Fault{DelayBefore: ttl / 10})
		short, cancel := context.WithTimeout(t.Context(), ttl/100)
		defer cancel()
		errs := overlapping(t,
			func() error { return h.Shutdown(t.Context()) },
			func() error {
				err := h.Shutdown(t.Context())
				want(t, "held at the store when the second returns", w.heldAt(), 0)
				return err
			},
			func() error { return h.Shutdown(short) })
		succeed(t, "the first", errs[0])
		succeed(t, "the second", errs[1])
		if !errors.Is(errs[2], context.DeadlineExceeded) || !errors.Is(errs[2], lease.ErrUnavailable) {
			t.Errorf("one without time: %v", errs[2])
		}
	})
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		many(t, h, 10)
		w.faulty.Partition()
		for _, err := range overlapping(t, func() error { return h.Shutdown(t.Context()) }, func() error { return h.Shutdown(t.Context()) }) {
			if left, ok := errors.AsType[*holder.NotReleasedError](err); !ok || len(left.Leases) != 10 {
				t.Errorf("in an outage: %v", err)
			}
		}
	})
}

func TestCloseKeepsNothingSecret(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var log bytes.Buffer
		var changes notes
		h := w.holder("r1", lease.NewSystemClock(), changes.states, func(c *holder.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		l := many(t, h, 3)[0]
		h.Close()
		want(t, "check", fence(l.Check()), "holder_closed, closed")
		want(t, "changes", changes.String(), "held; held; held; closed; closed; closed")
		want(t, "held at the store", w.heldAt(), 3)
		want(t, "released", h.Stats().Released, 0)
		want(t, "closed", h.Stats().Closed, 3)
		want(t, "lines that say released", strings.Count(log.String(), "released"), 0)
		want(t, "lines about it", strings.Count(log.String(), "leases=3"), 1)
		succeed(t, "release after it", l.Release(t.Context()))
		want(t, "held at the store", w.heldAt(), 2)
		want(t, "released", h.Stats().Released, 1)
	})
}

// One line when an outage begins to fence, and one when it is over.
func TestManyLeasesInAnOutageHaveFewLines(t *testing.T) {
	for name, c := range map[string]struct {
		outage time.Duration
		over   string
	}{
		"held again": {window + margin/2, "level=INFO msg=\"no leases remain fenced\""},
		"lost":       {2 * ttl, "level=WARN msg=\"no leases remain fenced\""},
	} {
		t.Run(name, func(t *testing.T) {
			inLiveWorld(t, func(t *testing.T, w *harness) {
				var log bytes.Buffer
				h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
				leases := testsize.Pick(200, 30)
				many(t, h, leases)
				synctest.Wait() // for the log
				log.Reset()
				w.faulty.Partition()
				time.Sleep(c.outage)
				w.faulty.Heal()
				time.Sleep(ttl)
				synctest.Wait()
				stats, text := h.Stats(), log.String()
				want(t, "fenced", stats.Fenced, uint64(leases))
				over := fmt.Sprintf("fenced=%d resumed=%d lost=%d abandoned=0", leases, stats.Resumed, stats.Lost)
				if strings.Count(text, "msg=fenced") != 1 || strings.Count(text, c.over) != 1 || strings.Count(text, over) != 1 || strings.Count(text, "\n") > 5 {
					t.Errorf("%d lines, want %q: %.2000s", strings.Count(text, "\n"), over, text)
				}
			})
		})
	}
}
