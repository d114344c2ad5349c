package client_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover a waiting acquire whose node fails. They run in the virtual time of a synctest bubble. In a
// liveStore, the key "k" is held until releaseFirst is called, and all others are free.
//
// A client waits by sending a series of requests, its "polls". A node's fault function intercepts each call. It gets
// the call's number, from 1, and serve, which applies the call.

// dialPastUnreachable returns a client, for a bubble, whose first endpoint never completes a
// connection. The second one is a node on store.
func dialPastUnreachable(t *testing.T, store lease.Store) *client.Client {
	t.Helper()
	listener := bufconn.Listen(1 << 16)
	node := serveNode(t, listener, &backend{id: "b", addr: "b.invalid:7201", store: store})
	c, err := client.Dial([]string{"a.invalid:7201", node.addr}, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		if addr != node.addr {
			<-ctx.Done()
		}
		return listener.DialContext(ctx)
	}))
	require.NoError(t, err, "dial")
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// dialPastSilent returns a client, for a bubble, whose first endpoint accepts calls and never
// responds. The second one is a node on store.
func dialPastSilent(t *testing.T, store lease.Store) *client.Client {
	t.Helper()
	nodes, c := startInBubble(t, 2, store)
	nodes[0].fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return c
}

// As with other calls, an unresponsive node gets only part of the caller's timeout.
func TestWaitFailsOverFromUnresponsiveNode(t *testing.T) {
	for name, c := range map[string]struct {
		dial                  func(*testing.T, lease.Store) *client.Client
		wait, timeout, within time.Duration
	}{
		"unreachable, a short wait": {
			dial: dialPastUnreachable, wait: time.Second, timeout: 2 * time.Second, within: time.Second,
		},
		"unreachable, a short deadline": {
			dial: dialPastUnreachable, wait: long, timeout: 300 * time.Millisecond, within: 150 * time.Millisecond,
		},
		"silent, a short wait": {
			dial: dialPastSilent, wait: time.Second, timeout: 2 * time.Second, within: time.Second,
		},
		"silent, a short deadline": {
			dial: dialPastSilent, wait: long, timeout: time.Second, within: 700 * time.Millisecond,
		},
		"silent, long polls": {
			dial: dialPastSilent, wait: long, timeout: long, within: 3 * time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				_, err := c.dial(t, liveStore(t)).Acquire(timeoutContext(t, c.timeout), lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Minute, Wait: c.wait})
				if took := time.Since(began); err != nil || took > c.within {
					t.Errorf("Acquire took %v and returned %v, want a grant within %v", took, err, c.within)
				}
			})
		})
	}
}

// Polls that were never sent do not make the outcome of a wait unknown.
func TestWaitPastAnUnreachableNodeIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := dialPastUnreachable(t, liveStore(t)).Acquire(timeoutContext(t, time.Second), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long})
		wantCode(t, "the wait", err, lease.CodeHeld)
	})
}

// The first node answers one poll, and then hangs. The client notices that only when a poll is overdue, so its polls
// must be short enough to leave time for the second node.
func TestWaitFailsOverFromNodeThatHangsLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, c := startInBubble(t, 2, store)
		nodes[0].fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
			if n == 1 {
				return serve()
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}
		time.AfterFunc(time.Second, func() { releaseFirst(t, store) })
		_, err := c.Acquire(timeoutContext(t, 10*time.Second), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: long})
		require.NoError(t, err, "the wait")
	})
}

// The node reports the key as held for a second, and then becomes unavailable. When the caller gives up, "held" is out
// of date, so the error must be "unavailable".
func TestWaitThatEndsInAnOutageIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		began := time.Now()
		nodes[0].fault = func(_ context.Context, _ int, serve serveCall) (any, error) {
			if time.Since(began) < time.Second {
				return serve()
			}
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(5*time.Second, cancel)
		_, err := c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second, Wait: long})
		wantCode(t, "the wait", err, lease.CodeUnavailable)
	})
}
