package proxy

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// keepAliveProof is how long a server must leave an idle connection open before any is reused.
	keepAliveProof = maxIdleTime * 3 / 2
	// idleProof is how many idle connections must not block a server. It exceeds the usual numbers of workers.
	idleProof = 64
	// The delay before another such test doubles, because each period of reuse may end with a failed request.
	minRetestDelay, maxRetestDelay = time.Minute, time.Hour
)

// upstream holds connections to the application. It is safe for concurrent use.
//
// HTTP/1 lets a server close an idle connection without notice, and uWSGI does so after every response.
// A request that crosses the close fails, and cannot be repeated, since it may have been executed. So
// connections are reused only while the server is known to keep them open.
type upstream struct {
	dial         dialFunc
	single, grpc httponce.Transport
	pool         *pool
	reuses       atomic.Bool
	reuseStopped chan struct{}
}

// newUpstream returns an upstream that reuses no HTTP/1 connection until reuseLoop runs.
func newUpstream(dial dialFunc) *upstream {
	u := &upstream{dial: dial, reuseStopped: make(chan struct{}, 1)}
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	u.single = httponce.NewTransport(&http.Transport{DialContext: dial, DisableKeepAlives: true})
	u.pool = &pool{dial: dial, misbehaved: u.stopReuse}
	u.grpc = httponce.NewTransport(&http.Transport{DialContext: dial, Protocols: &h2c})
	return u
}

// send is like [httponce.Transport.Send]. It changes r to suit the protocol. A request whose
// body is not in memory must have Close set.
func (u *upstream) send(ctx context.Context, r *http.Request) (*http.Response, error) {
	if isGRPC(r.Header) {
		r.ProtoMajor = 2
		r.Close = false // HTTP/2 keeps its requests apart
		return u.grpc.Send(ctx, r)
	}
	r.ProtoMajor = 1
	if !u.reuses.Load() || r.Close || isWebSocket(r) {
		return u.single.Send(ctx, r)
	}
	return u.pool.send(ctx, r)
}

func (u *upstream) closeIdleConnections() {
	u.grpc.CloseIdleConnections()
}

func (u *upstream) stopReuse() {
	wasReusing := u.reuses.Swap(false)
	if wasReusing {
		wakeup.Signal(u.reuseStopped)
	}
}

// reuseLoop turns reuse on whenever the server passes the test, until ctx ends.
func (u *upstream) reuseLoop(ctx context.Context, check *http.Request) {
	for delay := minRetestDelay; ctx.Err() == nil; delay = min(2*delay, maxRetestDelay) {
		if u.keepsAlive(ctx, check) && u.toleratesIdle(ctx, check) {
			u.reuses.Store(true)
			began := time.Now()
			await(ctx, u.reuseStopped)
			if time.Since(began) > maxRetestDelay {
				delay = minRetestDelay
			}
		}
		await(ctx, time.After(delay))
	}
}

// keepsAlive reports whether the server leaves a connection open after its response to check, and
// discards a body that its handler has not read.
func (u *upstream) keepsAlive(ctx context.Context, check *http.Request) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, status := u.openTest(ctx, check)
	if status == 0 {
		return false
	}
	_ = conn.SetDeadline(time.Now().Add(keepAliveProof))
	_, err := conn.reader.Peek(1)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	withBody, _ := http.NewRequest(check.Method, check.URL.String(), strings.NewReader("{ } ")) // spoils a request line
	withBody.Header.Set("User-Agent", check.UserAgent())
	withBody.Header.Set("Content-Type", "application/json")
	return conn.statusOf(withBody) != 0 && conn.statusOf(check) == status
}

// toleratesIdle reports whether the server responds to check while it has idle connections. If each of
// those occupies a worker, as with uWSGI's --http11-socket, reuse would starve new connections.
func (u *upstream) toleratesIdle(ctx context.Context, check *http.Request) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for range idleProof {
		if _, status := u.openTest(ctx, check); status == 0 {
			return false
		}
	}
	return true
}

// testConn is a connection with which the proxy tests the server.
type testConn struct {
	net.Conn
	reader *bufio.Reader
}

// openTest returns a connection that is closed when ctx ends, and the [testConn.statusOf] check on it.
func (u *upstream) openTest(ctx context.Context, check *http.Request) (testConn, int) {
	dialing, cancel := context.WithTimeout(ctx, maxIdleTime)
	defer cancel()
	conn, err := u.dial(dialing, "tcp", check.URL.Host)
	if err != nil {
		return testConn{}, 0
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	c := testConn{conn, bufio.NewReader(conn)}
	return c, c.statusOf(check)
}

// statusOf returns the status of the response to r, or 0 if it is late or ends the connection.
func (c testConn) statusOf(r *http.Request) int {
	_ = c.SetDeadline(time.Now().Add(maxIdleTime))
	_ = r.Write(c) // if it fails, so does the read
	response, err := http.ReadResponse(c.reader, r)
	if err != nil || response.Close {
		return 0
	}
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return 0
	}
	return response.StatusCode
}
