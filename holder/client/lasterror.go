package client

import (
	"context"
	"slices"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// A call can fail at several nodes before it gives up. This file chooses which of those errors it returns, and
// recognizes when further attempts are pointless. grpcErr is always an attempt's error as gRPC returned it.

// lastError tracks the most useful error of several attempts, normally the latest. A node's
// response takes precedence over a transport failure, and both over a canceled attempt.
type lastError struct {
	err        error
	fromServer bool
	deadEnds   []string // addresses that are not worth a retry
}

// noteIfDeadEnd records whether addr is a dead end after grpcErr. It is if it leads to another
// cluster or, with [WithFailFast], to none.
func (t *lastError) noteIfDeadEnd(c *conns, addr string, grpcErr error) {
	t.deadEnds = slices.DeleteFunc(t.deadEnds, func(a string) bool { return a == addr })
	if wrongCluster(grpcErr) != nil || (c.failFast.Load() && wire.IsNoCluster(grpcErr)) {
		t.deadEnds = append(t.deadEnds, addr)
	}
}

// onlyDeadEnds reports whether no address of c is worth a retry.
func (t *lastError) onlyDeadEnds(c *conns) bool {
	for _, addr := range c.addresses() {
		if !slices.Contains(t.deadEnds, addr) {
			return false
		}
	}
	return true
}

// add stores err, the caller's form of grpcErr, unless the stored error is more useful.
func (t *lastError) add(ctx context.Context, grpcErr, err error) {
	fromServer := wire.IsServerStatus(grpcErr)
	asUseful := fromServer || !t.fromServer
	if t.err == nil || (ctx.Err() == nil && asUseful) {
		t.err = err
		t.fromServer = fromServer
	}
}

// IsServerError reports whether err, an error from a [Client] with code UNAVAILABLE or
// OUTCOME_UNKNOWN, was sent by a node. If so, the endpoints are reachable but the cluster cannot
// serve requests.
func IsServerError(err error) bool { return wire.IsServerError(err) }
