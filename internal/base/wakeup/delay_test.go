package wakeup_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

func TestDelayEndsAtMultipleOfInterval(t *testing.T) {
	for now, want := range map[int64]int64{0: 100, 3: 97, 189: 11, 199: 101} {
		if got := wakeup.Delay(time.UnixMilli(now), 100*time.Millisecond); got.Milliseconds() != want {
			t.Errorf("Delay(%d ms, 100 ms) = %v, want %d ms", now, got, want)
		}
	}
}
