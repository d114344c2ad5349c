package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

const (
	// maxIdleTime closes idle connections before servers do: Gunicorn waits 2 s, and Node.js 5 s.
	maxIdleTime = 500 * time.Millisecond
	// maxResponseHeaderBytes is the limit of [http.Transport].
	maxResponseHeaderBytes = 10 << 20
)

// pool sends HTTP/1.1 requests to the application on reused connections. A request must be valid, must
// not be an upgrade, and can only have a small body that is in memory. A pool is safe for concurrent
// use.
//
// net/http writes and parses the messages. Its Transport is not used, because it does not report why a
// connection has ended, and because it passes each request through two more goroutines, which costs
// CPU time.
type pool struct {
	dial dialFunc
	// onUnsafeReuse is called when the server has closed an idle connection, or has sent something on it. That
	// could make a request fail, so the [upstream] that owns the pool then stops using it.
	onUnsafeReuse func()

	mu      sync.Mutex
	idle    []*pooledConn // oldest first
	expirer *time.Timer   // runs closeExpired; nil unless that is scheduled
}

// pooledConn is used by one request at a time.
type pooledConn struct {
	net.Conn
	limit     io.LimitedReader // limits the size of a response's header
	reader    *bufio.Reader    // reads from limit
	request   bytes.Buffer     // the encoded request, so that it is sent in one write
	idleSince time.Time        // zero during its first request
}

// send returns the response to r. Unless the error is [httponce.ErrMaybeExecuted], nothing was sent.
func (p *pool) send(ctx context.Context, r *http.Request) (*http.Response, error) {
	c, err := p.get(ctx, r.URL.Host)
	if err != nil {
		return nil, err
	}
	c.request.Reset()
	encodeErr := r.Write(&c.request)
	if err := cmp.Or(encodeErr, context.Cause(ctx)); err != nil {
		p.put(c)
		return nil, err
	}

	body := &pooledBody{pool: p, conn: c}
	body.unbind = context.AfterFunc(ctx, func() { _ = c.Close() })
	// Read even if the write fails: the server may have responded before it closed the connection.
	_, writeErr := c.request.WriteTo(c)
	response, err := c.readResponse(r)
	if err != nil {
		wasReused := !c.idleSince.IsZero()
		if ctx.Err() == nil && wasReused {
			p.onUnsafeReuse()
		}
		_ = body.Close()
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, cmp.Or(context.Cause(ctx), err))
	}

	body.source = response.Body
	body.reusable = writeErr == nil && !response.Close && !mayHaveStrayBody(response)
	// ContentLength is -1 if it is unknown.
	body.arrivedWithHeader = 0 <= response.ContentLength && response.ContentLength <= int64(c.reader.Buffered())
	response.Body = body
	return response, nil
}

// mayHaveStrayBody reports whether a careless server could send a body where HTTP forbids one. If that
// arrived late, it would be mistaken for the next response.
func mayHaveStrayBody(response *http.Response) bool {
	if response.Request.Method == http.MethodHead {
		return true
	}
	length := response.Header.Get("Content-Length")
	declaresLength := length != "" && length != "0"
	declaresBody := declaresLength || response.TransferEncoding != nil
	return response.Body == http.NoBody && declaresBody
}

// readResponse reads the header of the final response to r, skipping informational (1xx) ones.
func (c *pooledConn) readResponse(r *http.Request) (*http.Response, error) {
	c.limit.N = maxResponseHeaderBytes
	for {
		response, err := http.ReadResponse(c.reader, r)
		switch {
		case err != nil:
			return nil, err
		case response.StatusCode == http.StatusSwitchingProtocols, response.StatusCode < http.StatusContinue:
			return nil, fmt.Errorf("unexpected status %d", response.StatusCode)
		case response.StatusCode >= http.StatusOK:
			c.limit.N = math.MaxInt64 // the body may have any size
			return response, nil
		}
	}
}

// get returns the connection that was used last, or a new one.
func (p *pool) get(ctx context.Context, address string) (*pooledConn, error) {
	idle := p.takeIdle()
	if idle != nil {
		if idle.isQuiet() {
			return idle, nil
		}
		p.onUnsafeReuse()
		_ = idle.Close()
	}

	conn, err := p.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := &pooledConn{Conn: conn, limit: io.LimitedReader{R: conn}}
	c.reader = bufio.NewReader(&c.limit)
	return c, nil
}

// takeIdle removes and returns the newest idle connection. If even that has expired, it returns nil.
func (p *pool) takeIdle() *pooledConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.idle) - 1
	if last < 0 || p.idle[last].expired() {
		return nil
	}
	c := p.idle[last]
	p.idle = slices.Delete(p.idle, last, last+1)
	return c
}

func (c *pooledConn) expired() bool { return time.Since(c.idleSince) >= maxIdleTime }

// isQuiet reports whether c is open and has no input, which would be mistaken for the next response. If it
// returns false, c is unusable.
func (c *pooledConn) isQuiet() bool {
	if c.reader.Buffered() > 0 {
		return false
	}
	if quiet, known := pollQuiet(c.Conn); known {
		return quiet
	}
	// This platform cannot poll the socket, so try a read, which must time out. The deadline is slightly in the
	// future, because with a past one, Read would time out without looking for input.
	_ = c.SetReadDeadline(time.Now().Add(100 * time.Microsecond))
	_, err := c.Read(make([]byte, 1))
	_ = c.SetReadDeadline(time.Time{})
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// put makes c available to the next request.
func (p *pool) put(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.idleSince = time.Now()
	p.idle = append(p.idle, c)
	if p.expirer == nil {
		p.expirer = time.AfterFunc(maxIdleTime, p.closeExpired)
	}
}

// closeExpired closes the connections that have been idle for too long. It reschedules itself until no
// connection is idle, so a pool needs no Close.
func (p *pool) closeExpired() {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for ; n < len(p.idle) && p.idle[n].expired(); n++ {
		_ = p.idle[n].Close()
	}
	p.idle = slices.Delete(p.idle, 0, n)
	if len(p.idle) > 0 {
		p.expirer.Reset(maxIdleTime / 4)
	} else {
		p.expirer = nil
	}
}

// pooledBody returns its connection to the pool once it has been read to its end. Close interrupts a Read.
type pooledBody struct {
	pool              *pool
	conn              *pooledConn
	source            io.Reader
	reusable          bool // the connection can serve another request afterwards
	arrivedWithHeader bool // the whole body is already buffered; see [exchange.arrivedWithHeader]
	// err is the error of the latest Read. It is kept because the source reports a truncation only once,
	// and a clean end after that.
	err error
	// unbind stops the request's context from closing the connection.
	//
	// It also decides who disposes of the connection. Read wants to return it to the pool, while Close and the end
	// of the context want to close it. unbind returns true only once, and only if the context has not acted.
	unbind func() bool
}

func (b *pooledBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	n, err := b.source.Read(p)
	b.err = err
	if errors.Is(err, io.EOF) && b.reusable {
		ownsConn := b.unbind()
		if ownsConn {
			b.pool.put(b.conn)
		}
	}
	return n, err
}

func (b *pooledBody) Close() error {
	ownsConn := b.unbind()
	if !ownsConn {
		return nil
	}
	return b.conn.Close()
}
