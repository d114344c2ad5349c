package supervisor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// "leasenode lock" runs a command under a lease. Its child process, the "guard", polls it for the time that the lease
// has left, and passes each response to d.update. d.next(now) tells the guard what to do. When the time is up, that is
// doFence, which sends SIGTERM to the command, and a grace period later doKill.

const (
	ms    = time.Millisecond
	grace = 100 * ms
)

// TestDeadlineLifecycle follows a command that is started, fenced and killed.
func TestDeadlineLifecycle(t *testing.T) {
	d := deadline{grace: grace}
	steps := []struct {
		what  string
		at    time.Duration
		event func() // happens just before d.next(at); may be nil
		want  action
	}{
		{"first poll", 1000 * ms, nil, doPoll},
		{"no response", 1100 * ms, nil, doNothing},
		{"held until 1500, counted from the poll", 1200 * ms, func() { d.update(500 * ms) }, doStart},
		{"next poll", 1250 * ms, nil, doPoll},
		{"timely response", 1260 * ms, func() { d.update(400 * ms) }, doNothing}, // held until 1250 + 400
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
	d := &deadline{grace: grace}
	d.next(start)
	d.update(time.Second)
	if do, _ := d.next(start); do != doStart {
		t.Fatalf("action = %v, want doStart", do)
	}
	return d
}

// Each event happens at start, with a second of the lease left. The test then asks for the action at once,
// just before a grace period has passed, and when it has.
func TestDeadlineEvents(t *testing.T) {
	cases := []struct {
		name                            string
		event                           func(*deadline)
		atOnce, duringGrace, afterGrace action
	}{
		{
			// No kill is due yet, because the command's grace period counts from the end of the lease.
			name:   "fence",
			event:  (*deadline).fence,
			atOnce: doFence, duringGrace: doNothing, afterGrace: doNothing,
		},
		{
			// Kills are repeated, because killed processes may leave "orphans": processes that outlive them.
			name:   "kill",
			event:  (*deadline).kill,
			atOnce: doKill, duringGrace: doKill, afterGrace: doKill,
		},
		{
			// A poll that finds no time left acts like a fence.
			name: "not held",
			event: func(d *deadline) {
				d.polling = true
				d.update(0)
			},
			atOnce: doFence, duringGrace: doNothing, afterGrace: doNothing,
		},
		{
			// The command exits. The grace period of its orphans counts from then.
			name: "exited",
			event: func(d *deadline) {
				d.limitOrphans(start)
				d.limitOrphans(start + 50*ms) // must not restart the grace period
			},
			atOnce: doNothing, duringGrace: doNothing, afterGrace: doKill,
		},
		{
			name: "exited after the fence",
			event: func(d *deadline) {
				d.fence()
				d.limitOrphans(start)
			},
			atOnce: doFence, duringGrace: doNothing, afterGrace: doKill,
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			d := started(t)
			c.event(d)
			wantAction(t, d, start, c.atOnce)
			wantAction(t, d, start+grace-ms, c.duringGrace)
			wantAction(t, d, start+grace, c.afterGrace)
		})
	}

	// Before the start, there is no command that could use a grace period.
	for name, event := range map[string]func(*deadline){"fence": (*deadline).fence, "kill": (*deadline).kill} {
		d := &deadline{grace: grace}
		event(d)
		if got, _ := d.next(start); got != doKill {
			t.Errorf("%s before the start: action = %v, want doKill", name, got)
		}
	}
}

func wantAction(t *testing.T, d *deadline, at time.Duration, want action) {
	t.Helper()
	if got, _ := d.next(at); got != want {
		t.Errorf("at %v: action = %v, want %v", at, got, want)
	}
}

// leaseModel is what the polls have revealed about a lease. For example, if a poll at 10 s gets the response
// that 4 s are left, the lease ends at 14 s, however late that response arrives.
type leaseModel struct {
	grace   time.Duration
	granted bool // a response has arrived
	end     time.Duration
}

func (m *leaseModel) extendTo(end time.Duration) {
	m.granted = true
	m.end = max(m.end, end)
}

// check validates the results of deadline.next(now).
func (m *leaseModel) check(t *rapid.T, now time.Duration, do action, delay time.Duration) {
	if delay < 0 || delay > maxDelay {
		t.Fatalf("delay = %v at %v, want 0 to maxDelay", delay, now)
	}
	switch {
	case !m.granted: // there is no deadline yet
	case now < m.end:
		if do == doKill || do == doFence {
			t.Fatalf("action = %v at %v, before the deadline %v, want neither doKill nor doFence", do, now, m.end)
		}
		if now+delay > m.end {
			t.Fatalf("delay = %v at %v, which is past the deadline %v", delay, now, m.end)
		}
	case now < m.end+m.grace:
		if do != doKill && now+delay > m.end+m.grace {
			t.Fatalf("delay = %v at %v, which is past the kill at %v", delay, now, m.end+m.grace)
		}
	default:
		if do != doKill {
			t.Fatalf("action = %v at %v, %v after the deadline, want doKill", do, now, now-m.end)
		}
	}
}

// TestDeadlineIsNeverLate checks, for any order of events, that the command is not stopped before
// its deadline, that it is killed after the grace period, and that no delay overshoots the deadline.
// The deadline is measured from the poll.
func TestDeadlineIsNeverLate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ttl := rapid.SampledFrom([]time.Duration{100 * ms, 101 * ms, time.Second, time.Minute, 24 * time.Hour}).Draw(t, "ttl")
		d := deadline{grace: ttl / 10}
		now := start
		model := leaseModel{grace: d.grace}
		var polledAt time.Duration
		polling := false
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			do, delay := d.next(now)
			model.check(t, now, do, delay)
			if do == doPoll {
				polledAt = now
				polling = true
			}

			// Time passes, and the open poll may get its response.
			now += time.Duration(rapid.Int64Range(1, int64(ttl*2/5)).Draw(t, "later"))
			if polling && rapid.Bool().Draw(t, "responded") {
				left := time.Duration(rapid.Int64Range(1, int64(ttl)).Draw(t, "left"))
				if !d.mustStop() { // after a fence, a response extends nothing
					model.extendTo(polledAt + left)
				}
				d.update(left)
				polling = false
			}
		}
	})
}

// lock responds once, and then falls silent. The guard sleeps as long as it is told to.
func TestDeadlineIsExactAtEveryTTL(t *testing.T) {
	for _, ttl := range []time.Duration{100 * ms, 101 * ms, 1999 * ms, time.Hour} {
		for _, remaining := range []time.Duration{1, ms, ttl / 3, ttl * 4 / 5} {
			d := deadline{grace: ttl / 10}
			d.next(start)
			d.update(remaining)
			doneAt := map[action]time.Duration{}
			for now := start; doneAt[doKill] == 0; {
				do, delay := d.next(now)
				doneAt[do] = now - start
				now += delay
			}
			require.Equal(t, remaining, doneAt[doFence], "TTL %v", ttl)
			require.Equal(t, remaining+ttl/10, doneAt[doKill], "TTL %v, %v remaining", ttl, remaining)
		}
	}
}

// If the guard hangs, the lock process kills the command itself, and backstop says when. The guard's time counts from
// the lease's deadline, so a lock process that was suspended and notices the fence late must not wait any longer.
func TestBackstop(t *testing.T) {
	// The lease is held until 200 + 800 = 1000 ms, so the guard has until 1150 ms.
	b := backstop{wait: 150 * ms}
	const reportedAt, remaining = 200 * ms, 800 * ms
	b.record(reportedAt, remaining)
	b.record(1010*ms, 0) // a report that no time is left must not move the deadline
	for _, c := range []struct{ fencedAt, wantLeft time.Duration }{
		{fencedAt: 500 * ms, wantLeft: 650 * ms},
		{fencedAt: 1000 * ms, wantLeft: 150 * ms},
		{fencedAt: 1100 * ms, wantLeft: 50 * ms},
		{fencedAt: time.Hour, wantLeft: 0},
	} {
		if got := b.left(c.fencedAt); got != c.wantLeft {
			t.Errorf("fenced at %v: the guard has %v, want %v", c.fencedAt, got, c.wantLeft)
		}
	}
}
