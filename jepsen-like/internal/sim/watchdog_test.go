package sim_test

import (
	"cmp"
	"fmt"
	"os"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/sim"
)

// This file detects a hung simulation. A goroutine inside the bubble sends a pulse as simulated time passes.
// A watchdog outside it, on real time, ends the test binary if the pulses stop.

const (
	// pulseInterval is the simulated time between two pulses. Simulating that much takes only a few
	// milliseconds, so even a long run sends pulses often.
	pulseInterval = 100 * time.Millisecond
	// maxOvertime is by how much each phase, and the final checks, may exceed the schedule. It is more than
	// the sum of their timeouts.
	maxOvertime = 10 * time.Minute
)

// inBubble calls run in a bubble. If simulated time stops because a goroutine spins or waits for a
// mutex, or if run never returns, it prints all stacks and exits: nothing can stop such a bubble.
func inBubble(t *testing.T, o sim.Options, run func()) {
	var silent atomic.Int64 // seconds since the last pulse
	// The watchdog counts ticks and not elapsed time, so a suspended process is not a hang.
	stopWatchdog := every(time.Second, func() {
		seconds := silent.Add(1)
		if time.Duration(seconds)*time.Second > hangLimit() {
			exitHung(o, fmt.Sprintf("simulated time has stopped for %v", hangLimit()))
		}
	})
	defer stopWatchdog()

	synctest.Test(t, func(*testing.T) {
		deadline := time.Now().Add(o.Schedule.Time + time.Duration(1+len(o.Schedule.Phases))*maxOvertime)
		stopPulses := every(pulseInterval, func() {
			silent.Store(0)
			if time.Now().After(deadline) {
				exitHung(o, "the run does not end")
			}
		})
		defer stopPulses()
		run()
	})
}

// every calls f periodically until stop is called.
func every(interval time.Duration, f func()) (stop func()) {
	stopping := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-stopping:
				return
			case <-time.After(interval):
				f()
			}
		}
	})
	return func() {
		close(stopping)
		wg.Wait()
	}
}

func exitHung(o sim.Options, reason string) {
	_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
	fmt.Fprintf(os.Stderr, "\nseed %d: caught by hang: %s\n%s\n", o.Schedule.Seed, reason, rerunCommand(o.Schedule))
	_ = os.RemoveAll(o.Dir)
	os.Exit(1)
}

func hangLimit() time.Duration {
	return cmp.Or(*hangTime, testsize.Pick(time.Minute, polltest.Limit()))
}
