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
		ctx     context.Context
		grpcErr error // what gRPC has returned
		err     error // its translation for the caller, which lastError keeps
	}
	first := attempt{ctx: t.Context(), grpcErr: fromServer, err: errors.New("first response")}
	later := attempt{ctx: t.Context(), grpcErr: fromServer, err: errors.New("later response")}
	unreachable := attempt{ctx: t.Context(), grpcErr: connErr, err: errors.New("unreachable")}
	canceled := attempt{ctx: canceledCtx, grpcErr: connErr, err: errors.New("canceled")}
	for name, c := range map[string]struct {
		attempts []attempt
		want     error
	}{
		"response, then unreachable": {attempts: []attempt{first, unreachable}, want: first.err},
		"unreachable, then response": {attempts: []attempt{unreachable, first}, want: first.err},
		"two responses":              {attempts: []attempt{first, later}, want: later.err},
		"unreachable, then canceled": {attempts: []attempt{unreachable, canceled}, want: unreachable.err},
		"only canceled":              {attempts: []attempt{canceled}, want: canceled.err},
	} {
		var last lastError
		for _, attempt := range c.attempts {
			last.add(attempt.ctx, attempt.grpcErr, attempt.err)
		}
		if !errors.Is(last.err, c.want) {
			t.Errorf("%s: last error = %v, want %v", name, last.err, c.want)
		}
	}
}

// The client avoids an address after a failure, for a time that doubles with each further failure. Here 16 calls fail
// together, in three rounds. The time must double once per round, not once per call.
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
