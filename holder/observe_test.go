package holder_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

func TestTheLogTellsOfFencesAndFailures(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		var log bytes.Buffer
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		})
		acquire(t, h, aKey)
		w.faulty.Partition()
		time.Sleep(ttl)
		h.Close()
		for _, part := range []string{"msg=held key=" + aKey + " epoch=1", "level=WARN msg=fenced key=" + aKey + " epoch=1 cause=unreachable", "renewals failed", "injected outage", "msg=closed", "closed without releasing leases"} {
			if !strings.Contains(log.String(), part) {
				t.Errorf("the log does not say %q: %s", part, &log)
			}
		}
	})
}

// A callback is part of the program: it may do with leases what it likes.
func TestACallbackCanUseTheLease(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				if change.State == holder.StateHeld {
					succeed(t, "renew", change.Lease.Renew(t.Context()))
					succeed(t, "release", change.Lease.Release(t.Context()))
				}
			}
		})
		acquire(t, h, aKey)
		synctest.Wait()
		want(t, "remaining at the store", w.record().Remaining, 0)
	})
}

// TestACallbackThatHangsGetsTheLatest has many leases come and go while the callback hangs. It then gets
// the latest state of those that it knows or that are held, and a bounded number of others.
func TestACallbackThatHangsGetsTheLatest(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		const churn = 5_000 // leases, of three changes each
		goOn := make(chan struct{})
		calls, latest := 0, map[*holder.Lease]string{}
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) {
			c.OnChange = func(change holder.Change) {
				<-goOn
				calls++
				latest[change.Lease] += string(change.State) + " "
			}
		})
		known := acquire(t, h, "known")
		synctest.Wait() // the callback hangs with it
		succeed(t, "release", known.Release(t.Context()))
		held := acquire(t, h, "held")
		for range churn {
			succeed(t, "release", acquire(t, h, "churn").Release(t.Context()))
		}
		close(goOn)
		synctest.Wait()
		want(t, "the one that it knew", latest[known], "held released ")
		want(t, "the one that is held", latest[held], "held ")
		if calls > 11_000 {
			t.Errorf("%d changes were kept", calls)
		}
		for l, states := range latest {
			if l != known && l != held && states != "held releasing released " {
				t.Fatalf("of another lease it got %q", states)
			}
		}
	})
}

func TestStatsCountWhatHappened(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		h := w.holder("r1", lease.NewSystemClock())
		a, _ := acquire(t, h, "a"), acquire(t, h, "b")
		succeed(t, "release", a.Release(t.Context()))
		w.faulty.Partition()
		time.Sleep(window + margin/2)
		w.faulty.Heal()
		time.Sleep(margin)
		w.faulty.Partition()
		time.Sleep(2 * ttl)
		w.faulty.Heal()
		time.Sleep(ttl)
		got := h.Stats()
		if got.Failed == 0 || got.Renewed == 0 || got.Requests < got.Failed+got.Renewed+3 {
			t.Errorf("%+v", got)
		}
		got.Failed, got.Renewed, got.Requests = 0, 0, 0
		want(t, "stats", got, holder.Stats{Acquired: 2, Releasing: 1, Released: 1, Fenced: 2, Resumed: 1, Lost: 1})
	})
}
