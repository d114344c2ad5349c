package ondemand_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// joinLogged is joinOne for a replica whose log the test reads.
func (f *fleet) joinLogged(c config) (*replica, *logtest.Buffer) {
	log := new(logtest.Buffer)
	c.Holder.Logger = slog.New(slog.NewTextHandler(log, nil))
	return f.joinOne(c), log
}

func TestPriorityAttractsListedKeys(t *testing.T) {
	withFleet(t, func(f *fleet) {
		low, log := f.joinLogged(config{Keys: keys(64), NoBalance: true})
		high := f.join(2, config{Keys: keys(64), Priority: 2})
		f.joinOne(config{Keys: keys(64), Priority: 1})
		time.Sleep(7 * time.Second)
		require.Equal(f, 64, low.Metrics().Keys, "the peers have yet to prove healthy")
		require.Equal(f, 2*64, f.wantBalance(64, high...), "each key moves once")
		require.EqualValues(f, 64, low.Metrics().Moves[ondemand.ReasonPriority])
		require.Zero(f, low.Metrics().Moves[ondemand.ReasonBalance])
		require.Equal(f, 2, strings.Count(log.String(), "handing over"))

		require.NoError(f, high[0].Shutdown(f.Context()))
		require.Equal(f, 32, f.wantBalance(64, high[1]), "a drain chooses the highest priority")
	})
}

func TestPriorityLeavesOtherKeysBalanced(t *testing.T) {
	withFleet(t, func(f *fleet) {
		listed := []string{"job/1", "job/2"}
		high := f.joinOne(config{Keys: listed, Address: "high", Priority: 1})
		require.Zero(f, high.visit(20))
		low := f.joinOne(config{Keys: listed, Address: "low"})
		f.wantBalance(22, high, low)
		for _, key := range listed {
			high.wantRoute(key, "epoch 1").Done()
		}
	})
}

func TestPriorityAttractsOnlyKeysThatBothList(t *testing.T) {
	for name, c := range map[string]struct{ low, high string }{"with addresses": {"low", "high"}, "without": {}} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				low := f.joinOne(config{Keys: keys(64), Address: c.low, IdleTimeout: 10 * time.Second, NoBalance: true})
				time.Sleep(2 * time.Second)
				high := f.joinOne(config{Keys: keys(32), Address: c.high, IdleTimeout: 10 * time.Second, Priority: 1})
				for range 2 {
					time.Sleep(30 * time.Second)
					require.Equal(f, 32, high.Metrics().Keys)
					require.EqualValues(f, 32, low.Metrics().Moves[ondemand.ReasonPriority])
				}
			})
		})
	}
}

func TestPriorityStaysSuspendedWhenAnUnlistedKeyStarts(t *testing.T) {
	withFleet(t, func(f *fleet) {
		listed := []string{"job/1"}
		low := f.joinOne(config{Keys: listed, Address: "low"})
		time.Sleep(2 * time.Second)
		high := f.joinOne(config{Keys: listed, Address: "high", Priority: 1})
		high.SuspendPriority(time.Minute)
		require.Zero(f, high.visit(1))
		time.Sleep(30 * time.Second)
		require.Zero(f, low.Metrics().Moves[ondemand.ReasonPriority])
	})
}

func TestPriorityDoesNotDelayATakeover(t *testing.T) {
	withFleet(t, func(f *fleet) {
		high := f.joinOne(config{Keys: keys(1), Priority: 1})
		low, log := f.joinLogged(config{Keys: keys(1)})
		for _, wait := range []time.Duration{10 * time.Second, 20 * time.Second, 40 * time.Second} {
			high.store.Partition()
			time.Sleep(ttl + time.Second)
			require.Equal(f, 1, low.Metrics().Keys)
			high = f.joinOne(config{Keys: keys(1), Priority: 1})
			time.Sleep(wait - 2*time.Second)
			require.Zero(f, high.Metrics().Keys)
			time.Sleep(2 * time.Second)
			require.Equal(f, 1, high.Metrics().Keys)
		}
		require.Regexp(f, `delaying the handover.*did not last.* priority=1 wait=40s until=\d{4}-`, log.String())
	})
}

func TestBrokenPreferredReplicaRarelyGetsKeys(t *testing.T) {
	for name, isBroken := range map[string]func(key string) bool{
		"all keys":  func(string) bool { return true },
		"some keys": func(key string) bool { return len(key) == len("k/0") },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				var repaired atomic.Bool
				low := f.joinOne(config{Keys: keys(32)})
				high := f.joinOne(config{Keys: keys(32), Priority: 1, Work: func(ctx context.Context, l *holder.Lease, _ *int) error {
					if isBroken(l.Key()) && !repaired.Load() {
						return errors.New("broken")
					}
					<-ctx.Done()
					return nil
				}})
				running := 0
				for range 600 {
					time.Sleep(time.Second)
					running += low.Metrics().Keys + high.Metrics().Keys
				}
				require.Greater(f, running, 600*32*98/100)
				require.Less(f, int(high.Metrics().Moves[ondemand.ReasonFailed]), 150)

				repaired.Store(true)
				time.Sleep(40 * time.Minute)
				require.Equal(f, 32, high.Metrics().Keys)
			})
		})
	}
}

func TestPriorityIsValidated(t *testing.T) {
	for _, c := range []config{{Keys: keys(1), Priority: -1}, {Keys: keys(1), Priority: 101}, {Address: "a", Priority: 1}} {
		_, err := ondemand.New(leasetest.NewMemory(lease.NewSystemClock()), c)
		var invalid *lease.InvalidError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, "priority", invalid.Field)
	}
}

func TestListedKeysThatCannotStartAreLogged(t *testing.T) {
	refuse := func(context.Context, *holder.Lease, *int) error {
		return fmt.Errorf("unknown: %w", ondemand.ErrRefused)
	}
	for name, c := range map[string]config{"cluster": {}, "full": {MaxKeys: 1}, "start": {Start: refuse}, "work": {Work: refuse}} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				c.Keys = keys(3)
				log := new(logtest.Buffer)
				c.Holder = holder.Config{Logger: slog.New(slog.NewTextHandler(log, nil)), Clock: lease.NewSystemClock()}
				store := leasetest.NewFaulty(f.memory)
				if name == "cluster" {
					store.FailAll(leasetest.Acquire, leasetest.Fault{Err: &lease.ExhaustedError{Resource: "keys", Limit: 1}})
				}
				r, err := ondemand.New(store, c)
				require.NoError(f, err)
				f.Cleanup(func() { _ = r.Shutdown(context.Background()) })
				time.Sleep(170 * time.Second)
				require.Equal(f, 3, strings.Count(log.String(), "cannot start listed keys"), log.String())
				require.Regexp(f, `run nowhere; retrying" keys=[23] key=k/\d error=`, log.String())
			})
		})
	}
}

func TestListedKeysOfAnotherServiceAreLogged(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, config{Service: "mail", Keys: keys(4)})
		_, mailLog := f.joinLogged(config{Service: "mail", Keys: keys(4)})
		f.joinOne(config{Service: "billing", Keys: keys(6)})
		_, log := f.joinLogged(config{Service: "billing", Keys: keys(6)})
		time.Sleep(170 * time.Second)
		require.Equal(f, 3, strings.Count(log.String(), "held outside this service"), log.String())
		require.Contains(f, log.String(), "service=billing keys=4 key=k/0 holder=")

		require.NotContains(f, mailLog.String(), "listed keys")
	})
}

func TestListedKeysOfALostReplicaAreNotLogged(t *testing.T) {
	withFleet(t, func(f *fleet) {
		_, log := f.joinLogged(config{Keys: keys(20)})
		for range 5 {
			lost := f.joinOne(config{Keys: keys(20)})
			time.Sleep(17 * time.Second)
			lost.store.Partition()
		}
		time.Sleep(time.Minute)
		require.NotContains(f, log.String(), "listed keys")
	})
}
