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
	rejected := errors.New("connection refused")
	ended, end := context.WithCancel(t.Context())
	end()
	type try struct {
		ctx         context.Context
		failed, err error
	}
	first, later, unreached, cut := errors.New("first response"), errors.New("later response"), errors.New("unreachable"), errors.New("canceled")
	for name, c := range map[string]struct {
		attempts []try
		want     error
	}{
		"response, then unreachable": {[]try{{t.Context(), fromServer, first}, {t.Context(), rejected, unreached}}, first},
		"unreachable, then response": {[]try{{t.Context(), rejected, unreached}, {t.Context(), fromServer, first}}, first},
		"two responses":              {[]try{{t.Context(), fromServer, first}, {t.Context(), fromServer, later}}, later},
		"unreachable, then canceled": {[]try{{t.Context(), rejected, unreached}, {ended, rejected, cut}}, unreached},
		"only canceled":              {[]try{{ended, rejected, cut}}, cut},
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

func TestConcurrentFailuresIncreaseBackoffOnce(t *testing.T) {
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
