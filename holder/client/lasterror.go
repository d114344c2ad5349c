package client

import (
	"context"
	"slices"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// A call can fail at several nodes before it gives up. This file chooses which of those errors it returns, and
// recognizes when further attempts are pointless. grpcErr is always an attempt's error as gRPC returned it.

// minAttemptsIfClosed is how many attempts must fail before an address that closes connections counts as a dead end. A
// node that requires TLS closes them all, but a load balancer only those for a node that is down. If that is one node
// of three, 1 call in 59,000 fails this often. The backoff for these attempts is less than half a second.
const minAttemptsIfClosed = 10

// lastError keeps the most useful error of a call's attempts, and among equally useful errors the latest. From most to
// least useful, they are:
//
//  1. A node's response, such as "no leader".
//  2. A transport failure, such as a refused connection.
//  3. Any error after the call's context has ended.
type lastError struct {
	err        error
	fromServer bool
	deadEnds   []string // addresses that are not worth a retry
	attempts   int      // that have failed
	sawClose   bool     // an address has closed a connection without a response
}

// noteIfDeadEnd records whether grpcErr shows that addr is not worth a retry. That is so if the node at addr belongs to
// another cluster. With [WithFailFast], it is also so if no cluster runs at addr.
func (t *lastError) noteIfDeadEnd(c *conns, addr string, grpcErr error) {
	t.attempts++
	t.sawClose = t.sawClose || (c.failFast.Load() && wire.IsClosedByPeer(grpcErr))
	t.deadEnds = slices.DeleteFunc(t.deadEnds, func(a string) bool { return a == addr })
	if wrongCluster(grpcErr) != nil || (c.failFast.Load() && wire.IsNoCluster(grpcErr)) {
		t.deadEnds = append(t.deadEnds, addr)
	}
}

// onlyDeadEnds reports whether no address of c is worth a retry.
func (t *lastError) onlyDeadEnds(c *conns) bool {
	if t.sawClose && t.attempts < minAttemptsIfClosed {
		return false
	}
	for _, addr := range c.addresses() {
		if !slices.Contains(t.deadEnds, addr) {
			return false
		}
	}
	return true
}

// add stores err, unless the stored error is more useful. err is grpcErr, translated for the caller.
func (t *lastError) add(ctx context.Context, grpcErr, err error) {
	fromServer := wire.IsServerStatus(grpcErr)
	hidesResponse := t.fromServer && !fromServer
	if t.err == nil || (ctx.Err() == nil && !hidesResponse) {
		t.err = err
		t.fromServer = fromServer
	}
}

// IsServerError reports whether err, an error from a [Client] with code UNAVAILABLE or
// OUTCOME_UNKNOWN, was sent by a node. If so, the endpoints are reachable but the cluster cannot
// serve requests.
func IsServerError(err error) bool { return wire.IsServerError(err) }
