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

// Of the failures of several tries the one that a node has answered is told, not that
// another could not be reached; and nothing of a try that was cut off.
func TestTheMostTellingErrorIsKept(t *testing.T) {
	fromServer := wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
	rejected := errors.New("connection refused")
	ended, end := context.WithCancel(t.Context())
	end()
	type try struct {
		ctx         context.Context
		failed, err error
	}
	told, later, unreached, cut := errors.New("a node says"), errors.New("another says"), errors.New("not reached"), errors.New("cut off")
	for name, c := range map[string]struct {
		attempts []try
		want     error
	}{
		"answered, then not reached": {[]try{{t.Context(), fromServer, told}, {t.Context(), rejected, unreached}}, told},
		"not reached, then answered": {[]try{{t.Context(), rejected, unreached}, {t.Context(), fromServer, told}}, told},
		"answered twice":             {[]try{{t.Context(), fromServer, told}, {t.Context(), fromServer, later}}, later},
		"cut off at last":            {[]try{{t.Context(), rejected, unreached}, {ended, rejected, cut}}, unreached},
		"only cut off":               {[]try{{ended, rejected, cut}}, cut},
	} {
		var last lastError
		for _, try := range c.attempts {
			last.add(try.ctx, try.failed, try.err)
		}
		if !errors.Is(last.err, c.want) {
			t.Errorf("%s: %v", name, last.err)
		}
	}
}

// Many calls that fail together at one node are one failure of it: it is not avoided for
// longer than after one.
func TestCallsThatFailTogetherAreOneFailure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := &conns{endpoints: []string{"a", "b"}, backoffs: map[string]addressBackoff{}}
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
