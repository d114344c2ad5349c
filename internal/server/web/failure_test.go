package web_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func TestRetryAfterIsRoundedUp(t *testing.T) {
	for delay, want := range map[time.Duration]string{0: "", 1100 * time.Millisecond: "2"} {
		w, _ := serve(newHandler(t, &fakeCalls{err: &lease.ExhaustedError{RetryAfter: delay}}), "/v1/acquire", `{"key": "k", "owner": "o", "ttl_ms": 1000}`)
		if got := w.Header().Get("Retry-After"); got != want {
			t.Errorf("delay %v: Retry-After = %q, want %q: %s", delay, got, want, w.Body)
		}
	}
}
