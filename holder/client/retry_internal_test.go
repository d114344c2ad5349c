package client

import (
	"context"
	"errors"
	"testing"

	"github.com/leasenode/leasenode/internal/rpc/wire"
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
