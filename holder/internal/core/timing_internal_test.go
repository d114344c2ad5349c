package core

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/lease"
)

// A lease ends at the time of its request plus the remaining time in the response. The work must stop at the deadline,
// a margin earlier. At the hard deadline, halfway through the margin, it is ended by force. The "window" is the TTL
// minus the margin.
func TestDeadlineIsSentAtPlusRemainingMinusMargin(t *testing.T) {
	for _, c := range []struct {
		sent, remaining, margin time.Duration
		deadline, hard, end     time.Duration
	}{
		{sent: 0, remaining: 10 * time.Second, margin: 2 * time.Second, deadline: 8 * time.Second, hard: 9 * time.Second, end: 10 * time.Second},
		{sent: 5 * time.Second, remaining: 10 * time.Second, margin: 2 * time.Second, deadline: 13 * time.Second, hard: 14 * time.Second, end: 15 * time.Second},
		{sent: 5 * time.Second, remaining: time.Second, margin: 2 * time.Second, deadline: 4 * time.Second, hard: 5 * time.Second, end: 6 * time.Second},
		{sent: 1, remaining: 0, margin: 2, deadline: -1, hard: 0, end: 1},
	} {
		timing := Timing{TTL: 10 * time.Second, Margin: c.margin}
		end := timing.end(c.sent, c.remaining)
		deadline := timing.deadline(end)
		hard := timing.UntilHardDeadline(Held, c.deadline) // counted from time 0
		if end != c.end || deadline != c.deadline || hard != c.hard {
			t.Errorf("%+v: got end %v, deadline %v, hard deadline %v", c, end, deadline, hard)
		}
	}
}

func TestRenewalIntervalIsThirdOfTTL(t *testing.T) {
	for _, ttl := range []time.Duration{100 * time.Millisecond, 10 * time.Second, 24 * time.Hour} {
		if got := (Timing{TTL: ttl, Margin: ttl / 5}).interval(); got != ttl/3 {
			t.Errorf("TTL %v: interval() = %v, want a third", ttl, got)
		}
	}
	if got := (Timing{TTL: 10 * time.Second, Margin: 8 * time.Second}).interval(); got != time.Second {
		t.Errorf("interval() with a 2s window = %v, want 1s", got)
	}
}

func TestRetryDelayShrinksNearDeadline(t *testing.T) {
	timing := Timing{TTL: 10 * time.Second, Margin: 2 * time.Second}
	delay := timing.retryDelay(8 * time.Second)
	for left := 8 * time.Second; left > 0; left -= 10 * time.Millisecond {
		next := timing.retryDelay(left)
		if next > delay || next < MinRetryDelay {
			t.Fatalf("retryDelay(%v) = %v, want between MinRetryDelay and %v", left, next, delay)
		}
		delay = next
	}
	if delay != MinRetryDelay {
		t.Errorf("final delay = %v, want MinRetryDelay", delay)
	}
}

// The lease has its deadline at 8 s and its end at 10 s. The time left counts down to each in turn, and is then
// a full window of 8 s.
func TestTimeLeftForRenewal(t *testing.T) {
	timing := Timing{TTL: 10 * time.Second, Margin: 2 * time.Second}
	for now, want := range map[time.Duration]time.Duration{
		0: 8 * time.Second, 7 * time.Second: time.Second, 8*time.Second - 1: 1,
		8 * time.Second: 2 * time.Second, 9 * time.Second: time.Second,
		10 * time.Second: 8 * time.Second, time.Hour: 8 * time.Second,
	} {
		if got := timing.timeToSave(10*time.Second, now); got != want {
			t.Errorf("left at %v = %v, want %v", now, got, want)
		}
	}
}

func TestSpreadIsWithinTenPercent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := time.Duration(rapid.Int64Range(0, int64(24*time.Hour)).Draw(t, "d"))
		if got := Spread(d, rand.Int64N); got < d-d/10 || got > d+d/10 {
			t.Fatalf("Spread(%v) = %v, want within 10%%", d, got)
		}
	})
}

// The margin covers the clock drift of one TTL. A longer grant needs a margin in the same proportion, here a fifth. The
// table maps the length of a grant to its deadline.
func TestMarginGrowsWithAGrantBeyondTheTTL(t *testing.T) {
	timing := Timing{TTL: 10 * time.Second, Margin: 2 * time.Second}
	for remaining, want := range map[time.Duration]time.Duration{
		5 * time.Second: 3 * time.Second, 10 * time.Second: 8 * time.Second, 20 * time.Hour: 16 * time.Hour,
	} {
		if got := timing.deadline(timing.countable(remaining)); got != want {
			t.Errorf("deadline with %v remaining: got %v, want %v", remaining, got, want)
		}
	}
}

// At any TTL and margin, a holder whose clock is slow by margin / TTL reaches its deadline before the grant ends. The
// hard deadline leaves half of the margin.
func TestMarginHoldsAtEveryScale(t *testing.T) {
	for _, ttl := range []time.Duration{lease.MinTTL, 101 * time.Millisecond, 999 * time.Millisecond, time.Minute, lease.MaxTTL} {
		for _, margin := range []time.Duration{2, ttl / 100, ttl / 5, ttl - time.Millisecond} {
			timing := Timing{TTL: ttl, Margin: margin}
			require.Equal(t, margin/2, timing.UntilHardDeadline(Held, 0), "%+v", timing)
			require.Zero(t, timing.UntilHardDeadline(Fenced, -margin/2), "%+v", timing)
			for _, left := range []time.Duration{0, 1, margin, ttl - 1, ttl, ttl + time.Millisecond, 3 * ttl} {
				require.Equal(t, min(left, ttl)-margin, timing.deadline(timing.end(0, left)), "%+v, %v left", timing, left)
				want := max(float64(margin), float64(left)*float64(margin)/float64(ttl))
				require.InDelta(t, want, float64(left-timing.deadline(timing.countable(left))), 2, "%+v, %v granted", timing, left)
			}
		}
	}
}
