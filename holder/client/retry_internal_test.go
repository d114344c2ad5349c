package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// A server's response takes precedence over a connection error, which takes precedence over a
// canceled attempt.
func TestLastErrorKeepsMostInformative(t *testing.T) {
	fromServer := wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
	connErr := errors.New("connection refused")
	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	type attempt struct {
		ctx         context.Context
		failed, err error
	}
	first := errors.New("first response")
	later := errors.New("later response")
	unreachable := errors.New("unreachable")
	canceled := errors.New("canceled")
	for name, c := range map[string]struct {
		attempts []attempt
		want     error
	}{
		"response, then unreachable": {[]attempt{{t.Context(), fromServer, first}, {t.Context(), connErr, unreachable}}, first},
		"unreachable, then response": {[]attempt{{t.Context(), connErr, unreachable}, {t.Context(), fromServer, first}}, first},
		"two responses":              {[]attempt{{t.Context(), fromServer, first}, {t.Context(), fromServer, later}}, later},
		"unreachable, then canceled": {[]attempt{{t.Context(), connErr, unreachable}, {canceledCtx, connErr, canceled}}, unreachable},
		"only canceled":              {[]attempt{{canceledCtx, connErr, canceled}}, canceled},
	} {
		var last lastError
		for _, attempt := range c.attempts {
			last.add(attempt.ctx, attempt.failed, attempt.err)
		}
		if !errors.Is(last.err, c.want) {
			t.Errorf("%s: last error = %v, want %v", name, last.err, c.want)
		}
	}
}

// Sixteen calls fail together, three times. The time for which the address is avoided doubles only once each
// time.
func TestConcurrentFailuresIncreaseBackoffOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := &conns{endpoints: []string{"a", "b"}, leader: newLeaderSearch()}
		for _, want := range []time.Duration{firstAvoid, 2 * firstAvoid, 4 * firstAvoid} {
			for range 16 {
				c.noteFailure("a", errors.New("connection reset"))
			}
			jitter := want / 10
			time.Sleep(want - jitter - time.Millisecond)
			if !c.avoidedLocked("a") {
				t.Errorf("not avoided for %v", want)
			}
			time.Sleep(jitter + time.Millisecond)
			if c.avoidedLocked("a") {
				t.Errorf("avoided for more than %v", want)
			}
		}
	})
}
