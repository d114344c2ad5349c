package holder

import (
	"sync"
	"time"
)

// WithHardDeadline calls overdue if the work is still running at the hard deadline. That is the last chance to stop
// the work by force, for example by exiting the process.
//
// The hard deadline is half a margin after the lease's deadline. With a TTL of 10 s and a margin of 2 s, the work is
// canceled 8 s after the last successful renewal was sent, and overdue is called at 9 s. That precedes the next grant
// if clock rates differ by less than half of margin / TTL, here 10%.
//
// If the store reports that the lease has already ended, overdue is called immediately. A plain eviction does not
// cause that, because it only prevents renewals.
//
// overdue is called at most once per run of the work, on its own goroutine, and [Holder.Run] waits
// for it.
func WithHardDeadline(overdue func(*Lease)) RunOption {
	return runOption(func(r *runner) { r.onHardDeadline = overdue })
}

// watchHardDeadline starts watching the hard deadline of l, and returns a function that stops
// that.
func (r runner) watchHardDeadline(l *Lease) (stop func()) {
	if r.onHardDeadline == nil {
		return func() {}
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { r.hardDeadlineLoop(l, done) })
	return func() {
		close(done)
		wg.Wait()
	}
}

// hardDeadlineLoop calls onHardDeadline when the hard deadline of l passes, unless done is closed first.
// Renewals move that deadline, so the loop computes it again whenever it wakes. It takes no lock, so fencing
// many other leases cannot delay it.
func (r runner) hardDeadlineLoop(l *Lease, done chan struct{}) {
	for {
		changed := l.nextUpdate()
		view, deadline := l.deadline()
		left := r.holder.config.timing().UntilHardDeadline(view.Phase, deadline-r.holder.clock.Monotonic())
		if left <= 0 {
			r.onHardDeadline(l)
			return
		}

		// Timers stop while the machine is suspended, so read the clock at least every maxSleep.
		timer := time.NewTimer(min(left, maxSleep))
		select {
		case <-done:
			timer.Stop()
			return
		case <-changed:
			timer.Stop()
		case <-timer.C:
		}
	}
}
