package proxy

import (
	"context"
	"net"
	"net/http"

	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// connKey is the context key of a client's *net.TCPConn.
type connKey struct{}

// acceptClient configures a new connection, and stores it in the context for [setLinger]. It
// implements [http.Server.ConnContext].
func acceptClient(ctx context.Context, conn net.Conn) context.Context {
	if limited := connlimit.Of(conn); limited != nil {
		conn = limited.Conn // unwrap it, to reach the TCP socket
	}
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return ctx
	}
	limitUnsentBytes(tcp)
	return context.WithValue(ctx, connKey{}, tcp)
}

// The arguments of [net.TCPConn.SetLinger].
const (
	resetOnClose   = 0
	deliverOnClose = -1
)

// setLinger chooses whether closing an HTTP/1.0 connection resets it (SO_LINGER). It does nothing for later versions.
//
// In HTTP/1.0, which nginx sends by default, an ordinary close can mark the end of a response. The client would then
// take a truncated response for a complete one. So the handler selects resetOnClose until the response is complete.
// The kernel sends the reset even if this process is killed.
func setLinger(r *http.Request, linger int) {
	if tcp, ok := r.Context().Value(connKey{}).(*net.TCPConn); ok && !r.ProtoAtLeast(1, 1) {
		_ = tcp.SetLinger(linger) // it fails only if the connection is closed
	}
}
