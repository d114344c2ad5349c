package sim_test

import (
	"fmt"
	"os"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/jepsen-like/internal/sim"
)

const (
	// pulseInterval is how often a run shows, in simulated time, that this time passes. That takes a
	// few milliseconds of CPU time, so the watchdog does not depend on how long a whole run takes.
	pulseInterval = 100 * time.Millisecond
	// maxOvertime exceeds the sum of the timeouts after one phase, or of the final checks.
	maxOvertime = 10 * time.Minute
)

// inBubble calls run in a bubble. If simulated time stops because a goroutine spins or waits for a
// mutex, or if run never returns, it prints all stacks and exits: nothing can stop such a bubble.
func inBubble(t *testing.T, o sim.Options, run func()) {
	var silent atomic.Int64 // seconds since the last pulse
	// The watchdog counts ticks and not elapsed time, so a suspended process is not a hang.
	defer every(time.Second, func() {
		if time.Duration(silent.Add(1))*time.Second > *hangTime {
			exitHung(o, fmt.Sprintf("simulated time has stopped for %v", *hangTime))
		}
	})()
	bubble.Test(t, func(*testing.T) {
		deadline := time.Now().Add(o.Schedule.Time + time.Duration(1+len(o.Schedule.Phases))*maxOvertime)
		defer every(pulseInterval, func() {
			silent.Store(0)
			if time.Now().After(deadline) {
				exitHung(o, "the run does not end")
			}
		})()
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
