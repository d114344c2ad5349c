package app

import (
	"bufio"
	"context"
	"errors"
	"io"
	"math"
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
	// maxIdleTime closes idle connections before servers do: Gunicorn waits 2 s, and Node.js 5 s.
	maxIdleTime = 500 * time.Millisecond
	// keepAliveTestTime is how long a server must leave an idle connection open before any is reused. It is safely
	// above maxIdleTime (500 ms), after which the pool stops using an idle connection.
	keepAliveTestTime = maxIdleTime * 3 / 2
	// idleTestConns is how many idle connections a server must tolerate before any is reused. It exceeds the usual
	// number of workers, so a server that ties up one for each connection fails the test.
	idleTestConns = 64
	// Until a server has passed its first test, the delay between tests doubles within this range, because a test can
	// occupy all workers of a server that fails it.
	minTestDelay = time.Minute
	maxTestDelay = time.Hour
	// retestInterval limits the later tests to the rate of the health checks.
	retestInterval = time.Second
	// surplusPause is how long no connection is reused after the server has sent data beyond a response.
	surplusPause = time.Hour
)

// testFailed takes the place of an HTTP status if a test request has got no usable response.
const testFailed = 0

// upstream sends requests to the application, and decides whether they reuse connections. It is safe
// for concurrent use.
//
// HTTP/1 lets a server close an idle connection without notice, and uWSGI does so after every
// response. A request that is sent at that moment fails, and cannot be retried, since it may have been
// executed. So connections are reused only after tests have shown that the server keeps them open.
type upstream struct {
	dial   dialFunc
	single httponce.Transport // HTTP/1, with a new connection for each request
	pool   httponce.Transport // HTTP/1, with reused connections
	grpc   httponce.Transport // HTTP/2, for health checks and callbacks
	lanes  *lanes             // HTTP/2, for the calls of clients

	reuses atomic.Bool   // the server has passed its latest test
	retest chan struct{} // tells reuseLoop that the server has dropped or misused a kept connection

	surplusAt atomic.Pointer[time.Time] // when the server last sent data beyond a response, or nil

	checkPorts sparePorts // see [upstream.checkSurvival]
}

// newUpstream returns an upstream that reuses no HTTP/1 connection until reuseLoop runs. See [Config.Window].
func newUpstream(dial dialFunc, window int64) *upstream {
	u := &upstream{dial: dial, retest: make(chan struct{}, 1)}
	u.single = httponce.NewTransport(&http.Transport{DialContext: dial, DisableKeepAlives: true})
	u.pool = httponce.NewTransport(&http.Transport{
		DialContext:         dial,
		IdleConnTimeout:     maxIdleTime,
		MaxIdleConnsPerHost: math.MaxInt, // there are no more than recent requests
	})
	u.pool.OnUnsafeReuse = u.noteUnsafeReuse
	u.grpc = newGRPCTransport(dial, window)
	u.lanes = newLanes(dial, window)
	return u
}

// sendFor is send for a client's request, which it changes to suit the protocol. ctx must end with the request.
func (u *upstream) sendFor(ctx context.Context, key string, r *http.Request) (*http.Response, error) {
	if !IsGRPC(r.Header) {
		return u.send(ctx, r)
	}
	r.Close = false // in HTTP/2, an unread body cannot be mistaken for the next request
	return u.lanes.send(ctx, key, r)
}

// send sends r at most once. Unless the error is [httponce.ErrMaybeExecuted], nothing was sent.
func (u *upstream) send(ctx context.Context, r *http.Request) (*http.Response, error) {
	if IsGRPC(r.Header) {
		return u.grpc.Send(ctx, r)
	}
	if !u.mayReuse() || r.Close || r.Header.Get("Upgrade") != "" {
		return u.single.Send(ctx, r)
	}
	return u.pool.Send(ctx, r)
}

func (u *upstream) mayReuse() bool {
	surplusAt := u.surplusAt.Load()
	return u.reuses.Load() && (surplusAt == nil || time.Since(*surplusAt) >= surplusPause)
}

// noteUnsafeReuse prompts another test. No test can rule out surplus data, because it may follow only some responses.
// The next time, it could pass for the response to another client.
func (u *upstream) noteUnsafeReuse(surplus bool) {
	if surplus {
		u.surplusAt.Store(new(time.Now()))
	}
	wakeup.Signal(u.retest)
}

func (u *upstream) closeIdleConnections() {
	u.pool.CloseIdleConnections()
	u.grpc.CloseIdleConnections()
	u.lanes.closeIdleConnections()
}

// reuseLoop tests the server with the health check request, and allows reuse while the latest test has passed. It runs
// until ctx ends.
//
// A dropped connection only prompts another test, because any client can cause one: Node.js drops it after a CONNECT.
func (u *upstream) reuseLoop(ctx context.Context, check *http.Request) {
	for delay := minTestDelay; !u.keepsAlive(ctx, check) || !u.toleratesIdle(ctx, check); {
		if !wakeup.Sleep(ctx, delay) {
			return
		}
		delay = min(2*delay, maxTestDelay)
	}
	u.reuses.Store(true)
	for wakeup.Await(ctx, u.retest) {
		passed := u.keepsAlive(ctx, check)
		u.reuses.Store(passed)
		if !passed {
			wakeup.Signal(u.retest)
		}
		wakeup.Sleep(ctx, retestInterval)
	}
}

// keepsAlive reports whether the server leaves a connection open after its response to the health check, and
// discards a body that its handler has not read.
func (u *upstream) keepsAlive(ctx context.Context, check *http.Request) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, usualStatus := u.openTest(ctx, check)
	if usualStatus == testFailed {
		return false
	}
	return conn.staysOpenWhenIdle() && conn.discardsUnreadBody(check, usualStatus)
}

// staysOpenWhenIdle reports whether the server neither closes c nor sends anything, so that a read times out.
func (c testConn) staysOpenWhenIdle() bool {
	_ = c.SetDeadline(time.Now().Add(keepAliveTestTime))
	_, err := c.reader.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// discardsUnreadBody sends the health check with a body, and then without one. If the server does not discard the body,
// that becomes the start of the second request, which is then malformed, and gets another status than usual.
func (c testConn) discardsUnreadBody(check *http.Request, usualStatus int) bool {
	withBody, _ := http.NewRequest(check.Method, check.URL.String(), strings.NewReader("{ } "))
	withBody.Header.Set("User-Agent", check.UserAgent())
	withBody.Header.Set("Content-Type", "application/json")
	if c.statusOf(withBody) == testFailed {
		return false
	}
	return c.statusOf(check) == usualStatus
}

// toleratesIdle reports whether the server responds to the health check while it has idle connections. If each of
// those occupies a worker, as with uWSGI's --http11-socket, reuse would starve new connections.
func (u *upstream) toleratesIdle(ctx context.Context, check *http.Request) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for range idleTestConns {
		if _, status := u.openTest(ctx, check); status == testFailed {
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

// openTest opens a connection, and sends the health check on it. It returns the status of the response, or testFailed
// after a failure. The connection is closed when ctx ends.
func (u *upstream) openTest(ctx context.Context, check *http.Request) (testConn, int) {
	dialing, cancel := context.WithTimeout(ctx, maxIdleTime)
	defer cancel()
	conn, err := u.dial(dialing, "tcp", check.URL.Host)
	if err != nil {
		return testConn{}, testFailed
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	c := testConn{conn, bufio.NewReader(conn)}
	return c, c.statusOf(check)
}

// statusOf sends r, and returns the status of the response, or testFailed if that is late or ends the
// connection.
func (c testConn) statusOf(r *http.Request) int {
	_ = c.SetDeadline(time.Now().Add(maxIdleTime))
	_ = r.Write(c) // if it fails, so does the read
	response, err := http.ReadResponse(c.reader, r)
	if err != nil || response.Close {
		return testFailed
	}
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return testFailed
	}
	return response.StatusCode
}
