package holder_test

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// suspendedEnv is set in a test process that runs after a simulated suspend.
const suspendedEnv = "LEASENODE_TEST_SUSPENDED"

// Unlike Go's monotonic clock, CLOCK_BOOTTIME advances during suspend. The two are equal on a machine that has never
// slept, so the test runs again in a time namespace in which the machine has slept for a day.
func TestClockIsBootTime(t *testing.T) {
	for name, clock := range map[string]lease.Clock{"NewClock": holder.NewClock(), "default": defaultClock(t)} {
		for range 1000 {
			before := readClock(t, unix.CLOCK_BOOTTIME)
			reading := clock.Monotonic()
			if after := readClock(t, unix.CLOCK_BOOTTIME); reading < before || reading > after {
				t.Fatalf("%s: Monotonic() = %v, want between %v and %v", name, reading, before, after)
			}
		}
		if d := time.Since(clock.Wall()); d < 0 || d > time.Minute {
			t.Errorf("%s: the wall clock is %v off", name, d)
		}
	}

	if os.Getenv(suspendedEnv) != "" {
		slept := readClock(t, unix.CLOCK_BOOTTIME) - readClock(t, unix.CLOCK_MONOTONIC)
		require.Greater(t, slept, time.Hour, "the suspend was not simulated")
		return
	}
	t.Run("after a suspend", func(t *testing.T) {
		afterSuspend := func(args ...string) ([]byte, error) {
			args = append([]string{"--map-root-user", "--time", "--boottime=86400", "--fork"}, args...)
			cmd := exec.CommandContext(t.Context(), "unshare", args...)
			cmd.Env = append(cmd.Environ(), suspendedEnv+"=1")
			return cmd.CombinedOutput()
		}
		if out, err := afterSuspend("true"); err != nil {
			t.Skipf("cannot create a time namespace: %v: %s", err, out)
		}
		out, err := afterSuspend(os.Args[0], "-test.run=^TestClockIsBootTime$", "-test.v")
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), "--- PASS: TestClockIsBootTime")
	})
}

// clockRecorder is a store that records the clock of an acquire.
type clockRecorder struct {
	lease.Store
	clock lease.Clock
}

func (r *clockRecorder) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	r.clock = req.Clock
	return r.Store.Acquire(ctx, req)
}

// defaultClock returns the clock of a holder whose configuration has none.
func defaultClock(t *testing.T) lease.Clock {
	store := &clockRecorder{Store: leasetest.NewMemory(lease.NewSystemClock())}
	h, err := holder.New(store, holder.Config{})
	require.NoError(t, err)
	defer h.Close()
	_, err = h.Acquire(t.Context(), "k")
	require.NoError(t, err)
	return store.clock
}

func readClock(t *testing.T, id int32) time.Duration {
	t.Helper()
	var ts unix.Timespec
	require.NoError(t, unix.ClockGettime(id, &ts))
	return time.Duration(ts.Nano())
}
