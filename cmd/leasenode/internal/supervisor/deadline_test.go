package supervisor

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

const ms = time.Millisecond

// TestDeadlineLifecycle follows a command that is started, fenced and killed.
func TestDeadlineLifecycle(t *testing.T) {
	d := deadline{grace: 100 * ms}
	steps := []struct {
		what  string
		at    time.Duration
		event func()
		want  action
	}{
		{"first poll", 1000 * ms, nil, doPoll},
		{"no response", 1100 * ms, nil, doNothing},
		{"held until 1500, counted from the poll", 1200 * ms, func() { d.update(500 * ms) }, doStart},
		{"next poll", 1250 * ms, nil, doPoll},
		{"timely response", 1260 * ms, func() { d.update(400 * ms) }, doNothing}, // until 1650
		{"next poll", 1400 * ms, nil, doPoll},
		{"silence", 1649 * ms, nil, doNothing},
		{"the deadline", 1650 * ms, nil, doFence},
		{"fenced only once", 1651 * ms, nil, doNothing},
		{"late response is ignored", 1660 * ms, func() { d.update(time.Hour) }, doNothing},
		{"the last moment", 1749 * ms, nil, doNothing},
		{"grace period ends", 1750 * ms, nil, doKill},
		{"again", 1755 * ms, nil, doKill},
	}
	for _, step := range steps {
		if step.event != nil {
			step.event()
		}
		if got, _ := d.next(step.at); got != step.want {
			t.Fatalf("%s at %v: action = %v, want %v", step.what, step.at, got, step.want)
		}
	}
}

// start is the time at which the deadlines of these tests begin.
const start = time.Hour

// started returns the deadline of a command that has started and may run for a second.
func started(t *testing.T) *deadline {
	t.Helper()
	d := &deadline{grace: 100 * ms}
	d.next(start)
	d.update(time.Second)
	if do, _ := d.next(start); do != doStart {
		t.Fatalf("action = %v, want doStart", do)
	}
	return d
}

func TestDeadlineEvents(t *testing.T) {
	cases := []struct {
		name  string
		event func(*deadline)
		want  [3]action // immediately, during the grace period, and after it
	}{
		{"fence", (*deadline).fence, [3]action{doFence, doNothing, doNothing}},
		{"kill", (*deadline).kill, [3]action{doKill, doKill, doKill}},
		{"not held", func(d *deadline) { d.polling = true; d.update(0) }, [3]action{doFence, doNothing, doNothing}},
		{"exited", func(d *deadline) { d.limitOrphans(start); d.limitOrphans(start + 50*ms) }, [3]action{doNothing, doNothing, doKill}},
		{"exited after the fence", func(d *deadline) { d.fence(); d.limitOrphans(start) }, [3]action{doFence, doNothing, doKill}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			d := started(t)
			c.event(d)
			for i, at := range []time.Duration{start, start + 99*ms, start + 100*ms} {
				if got, _ := d.next(at); got != c.want[i] {
					t.Errorf("at %v: action = %v, want %v", at, got, c.want[i])
				}
			}
		})
	}
	for name, event := range map[string]func(*deadline){"fence": (*deadline).fence, "kill": (*deadline).kill} {
		d := &deadline{grace: 100 * ms}
		event(d)
		if got, _ := d.next(start); got != doKill {
			t.Errorf("%s before the start: action = %v, want doKill", name, got)
		}
	}
}

// TestDeadlineIsNeverLate checks, for any order of events, that the command is not stopped before
// its deadline, that it is killed after the grace period, and that no delay overshoots the deadline.
// The deadline is measured from the poll.
func TestDeadlineIsNeverLate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := deadline{grace: 100 * ms}
		now := start
		var polledAt, end time.Duration
		polling := false
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			do, delay := d.next(now)
			switch {
			case end > 0 && now >= end+d.grace && do != doKill:
				t.Fatalf("action = %v at %v, %v after the deadline, want doKill", do, now, now-end)
			case (do == doKill || do == doFence) && now < end:
				t.Fatalf("action = %v at %v, %v before the deadline, want neither doKill nor doFence", do, now, end-now)
			case delay < 0 || delay > maxDelay || (end > now && delay > end-now):
				t.Fatalf("delay = %v at %v, want 0 to maxDelay and not past the deadline %v", delay, now, end)
			case do == doPoll:
				polledAt, polling = now, true
			}
			now += time.Duration(rapid.Int64Range(1, int64(400*ms)).Draw(t, "later"))
			if polling && rapid.Bool().Draw(t, "responded") {
				left := time.Duration(rapid.Int64Range(1, int64(time.Second)).Draw(t, "left"))
				if !d.mustStop() {
					end = max(end, polledAt+left)
				}
				d.update(left)
				polling = false
			}
		}
	})
}

// Suspending lock must not extend the time that its guard has to stop the command.
func TestBackstop(t *testing.T) {
	// The lease is held until 200 + 800 = 1000 ms, so the guard has until 1150 ms, whenever lock notices the
	// fence.
	b := backstop{wait: 150 * ms}
	b.record(200*ms, 800*ms)
	b.record(1010*ms, 0) // after the deadline
	for now, want := range map[time.Duration]time.Duration{500 * ms: 650 * ms, 1000 * ms: 150 * ms, 1100 * ms: 50 * ms, time.Hour: 0} {
		if got := b.left(now); got != want {
			t.Errorf("fenced at %v: the guard has %v, want %v", now, got, want)
		}
	}
}
