package lease_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

func TestInstantMillis(t *testing.T) {
	for _, c := range []struct {
		instant lease.Instant
		want    int64
	}{
		{instant: 0, want: 0},
		{instant: 1, want: 0},
		{instant: 999_999, want: 0},
		{instant: 1_000_000, want: 1},
		{instant: 1_999_999, want: 1},
		{instant: 1_764_000_000_123_456_789, want: 1_764_000_000_123},
	} {
		if got := c.instant.Millis(); got != c.want {
			t.Errorf("Instant(%d).Millis() = %d, want %d", c.instant, got, c.want)
		}
	}
}

func TestInstantArithmetic(t *testing.T) {
	start := lease.Instant(time.Second)
	end := start.Add(250 * time.Millisecond)
	assert.Equal(t, int64(1250), end.Millis())
	assert.Equal(t, 250*time.Millisecond, end.Sub(start))
	assert.Equal(t, -250*time.Millisecond, start.Sub(end))
}

func TestRecordExpiresAtLeaseUntil(t *testing.T) {
	end := lease.Instant(time.Second)
	granted := lease.Record{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: end}
	for _, c := range []struct {
		record    lease.Record
		now       lease.Instant
		expired   bool
		remaining time.Duration
	}{
		{record: granted, now: end - 1, remaining: 1},
		{record: granted, now: end.Add(-time.Second), remaining: time.Second},
		{record: granted, now: end, expired: true, remaining: 0},
		{record: granted, now: end + 1, expired: true, remaining: 0},
		// A key that was never granted counts as expired, whatever its LeaseUntil.
		{record: lease.Record{Key: "k"}, now: 0, expired: true, remaining: 0},
		{record: lease.Record{Key: "k", LeaseUntil: end}, now: 0, expired: true, remaining: 0},
	} {
		assert.Equal(t, c.expired, c.record.ExpiredAt(c.now), "ExpiredAt(%d) of %+v", c.now, c.record)
		assert.Equal(t, c.remaining, c.record.RemainingAt(c.now), "RemainingAt(%d) of %+v", c.now, c.record)
	}
}

// Logs and snapshots store the numbers. Scripts and dashboards use the names.
func TestOpNumbersAndNamesAreStable(t *testing.T) {
	for op, c := range map[lease.Op]struct {
		number uint8
		name   string
	}{
		lease.OpAcquire: {number: 1, name: "acquire"},
		lease.OpRenew:   {number: 2, name: "renew"},
		lease.OpRelease: {number: 3, name: "release"},
		lease.OpForget:  {number: 4, name: "forget"},
		99:              {number: 99, name: "op(99)"},
	} {
		if uint8(op) != c.number || op.String() != c.name {
			t.Errorf("op %d is %q, want %d and %q", op, op, c.number, c.name)
		}
	}
}

func TestSystemClock(t *testing.T) {
	before := time.Now()
	clock := lease.NewSystemClock()
	last := clock.Monotonic()
	for range 1000 {
		next := clock.Monotonic()
		if next < last {
			t.Fatalf("Monotonic() decreased from %v to %v", last, next)
		}
		last = next
	}
	if passed := time.Since(before); last > passed {
		t.Errorf("Monotonic() = %v, want at most %v", last, passed)
	}
	if wall := clock.Wall(); wall.Sub(before).Abs() > time.Hour {
		t.Errorf("Wall() = %v, want about %v", wall, before)
	}
}
