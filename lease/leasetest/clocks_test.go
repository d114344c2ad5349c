package leasetest_test

import (
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestManualClockAdvanceAndSetWall(t *testing.T) {
	wall := time.Unix(1_764_000_000, 0)
	clock := leasetest.NewManualClock(wall)
	if clock.Monotonic() != 0 || !clock.Wall().Equal(wall) {
		t.Fatalf("new clock = %v, %v; want 0 and the given wall time", clock.Monotonic(), clock.Wall())
	}
	clock.Advance(time.Minute)
	clock.Advance(0)
	if clock.Monotonic() != time.Minute || !clock.Wall().Equal(wall.Add(time.Minute)) {
		t.Errorf("clock after Advance = %v, %v; want both 1m later", clock.Monotonic(), clock.Wall())
	}
	clock.SetWall(wall.Add(-time.Hour))
	if clock.Monotonic() != time.Minute || !clock.Wall().Equal(wall.Add(-time.Hour)) {
		t.Errorf("clock after SetWall = %v, %v; want only the wall time changed", clock.Monotonic(), clock.Wall())
	}
}

func TestClocksPanicOnNegativeDuration(t *testing.T) {
	for name, back := range map[string]func(){
		"advance": func() { newClock().Advance(-1) },
		"jump":    func() { leasetest.NewJumpingClock(time.Time{}).Arm(0, -1) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("negative duration was accepted, want a panic")
				}
			}()
			back()
		})
	}
}

func TestManualClockConcurrently(t *testing.T) {
	const goroutines, times = 8, 100
	clock := newClock()
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			last := clock.Monotonic()
			for range times {
				clock.Advance(time.Millisecond)
				clock.SetWall(clock.Wall())
				if next := clock.Monotonic(); next < last+time.Millisecond {
					t.Errorf("Monotonic() = %v, want at least 1ms after %v", next, last)
				} else {
					last = next
				}
			}
		})
	}
	wg.Wait()
	if got, want := clock.Monotonic(), goroutines*times*time.Millisecond; got != want {
		t.Errorf("Monotonic() = %v, want %v", got, want)
	}
}

func TestJumpingClockJumpsOnceAfterItsReads(t *testing.T) {
	clock := leasetest.NewJumpingClock(time.Unix(1_764_000_000, 0))
	clock.Arm(2, time.Second)
	for i, want := range []time.Duration{0, 0, time.Second, time.Second} {
		clock.Wall() // does not count
		if got := clock.Monotonic(); got != want {
			t.Errorf("reading %d is %v, want %v", i, got, want)
		}
	}
	if got := clock.Wall().Unix(); got != 1_764_000_001 {
		t.Errorf("Wall() after the jump = %d, want 1764000001", got)
	}
	clock.Arm(5, time.Hour)
	clock.Arm(0, time.Minute)
	clock.Advance(time.Second)
	for range 7 {
		if got, want := clock.Monotonic(), time.Minute+2*time.Second; got != want {
			t.Errorf("after arming again the reading is %v, want %v", got, want)
		}
	}
}
