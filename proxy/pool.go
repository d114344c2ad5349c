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

// pool sends HTTP/1.1 requests on reused connections. A request must be valid, have a small body in memory,
// and not be an upgrade. It is safe for concurrent use.
//
// net/http writes and parses the messages. Its Transport is not used, because it does not report why a
// connection has ended, and passing each request through two more goroutines takes a sixth of the
// proxy's CPU time.
type pool struct {
	dial dialFunc
	// misbehaved is called when the server has closed an idle connection, or has sent something on it.
	misbehaved func()

	mu      sync.Mutex
	idle    []*pooledConn // oldest first
	expirer *time.Timer   // nil unless it is pending
}

// pooledConn is used by one request at a time.
type pooledConn struct {
	net.Conn
	limit     io.LimitedReader
	reader    *bufio.Reader
	request   bytes.Buffer
	idleSince time.Time // zero during its first request
}

// send is like [httponce.Transport.Send].
func (p *pool) send(ctx context.Context, r *http.Request) (*http.Response, error) {
	c, err := p.get(ctx, r.URL.Host)
	if err != nil {
		return nil, err
	}
	c.request.Reset()
	if err := cmp.Or(r.Write(&c.request), context.Cause(ctx)); err != nil {
		p.put(c)
		return nil, err
	}
	body := &pooledBody{pool: p, conn: c}
	body.unbind = context.AfterFunc(ctx, func() { _ = c.Close() })
	_, writeErr := c.request.WriteTo(c) // the server may have responded before it closed the connection
	response, err := c.readResponse(r)
	if err != nil {
		if ctx.Err() == nil && !c.idleSince.IsZero() {
			p.misbehaved()
		}
		_ = body.Close()
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, cmp.Or(context.Cause(ctx), err))
	}
	body.source = response.Body
	body.reusable = writeErr == nil && !response.Close && !mayHaveStrayBody(response)
	body.arrived = 0 <= response.ContentLength && response.ContentLength <= int64(c.reader.Buffered())
	response.Body = body
	return response, nil
}

// mayHaveStrayBody reports whether a careless server could send a body that HTTP forbids. If that arrived
// late, it would pass for the next response.
func mayHaveStrayBody(response *http.Response) bool {
	length := response.Header.Get("Content-Length")
	declaresBody := length != "" && length != "0" || response.TransferEncoding != nil
	return response.Request.Method == http.MethodHead || response.Body == http.NoBody && declaresBody
}

// readResponse skips informational responses.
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
			c.limit.N = math.MaxInt64
			return response, nil
		}
	}
}

// get returns the connection that was used last, or a new one.
func (p *pool) get(ctx context.Context, address string) (*pooledConn, error) {
	if c := p.takeIdle(); c != nil {
		if c.isQuiet() {
			return c, nil
		}
		p.misbehaved()
		_ = c.Close()
	}
	conn, err := p.dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := &pooledConn{Conn: conn, limit: io.LimitedReader{R: conn}}
	c.reader = bufio.NewReader(&c.limit)
	return c, nil
}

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

// isQuiet reports whether c is open and has no input, which would pass for the next response. If it
// returns false, c is unusable.
func (c *pooledConn) isQuiet() bool {
	if c.reader.Buffered() > 0 {
		return false
	}
	if quiet, known := pollQuiet(c.Conn); known {
		return quiet
	}
	_ = c.SetReadDeadline(time.Now().Add(100 * time.Microsecond)) // with a past deadline, Read would not try
	_, err := c.Read(make([]byte, 1))
	_ = c.SetReadDeadline(time.Time{})
	return errors.Is(err, os.ErrDeadlineExceeded)
}

func (p *pool) put(c *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.idleSince = time.Now()
	p.idle = append(p.idle, c)
	if p.expirer == nil {
		p.expirer = time.AfterFunc(maxIdleTime, p.closeExpired)
	}
}

// closeExpired runs until no connection is idle, so a pool needs no Close.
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
	pool     *pool
	conn     *pooledConn
	source   io.Reader
	reusable bool
	arrived  bool  // completely, with the header
	err      error // of the latest Read; after a truncation, the source would go on to report a clean end
	// unbind detaches the connection from the request's context. It returns true only to the first of Read,
	// Close and that context, which then disposes of the connection.
	unbind func() bool
}

func (b *pooledBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	n, err := b.source.Read(p)
	b.err = err
	if errors.Is(err, io.EOF) && b.reusable {
		first := b.unbind()
		if first {
			b.pool.put(b.conn)
		}
	}
	return n, err
}

func (b *pooledBody) Close() error {
	first := b.unbind()
	if !first {
		return nil
	}
	return b.conn.Close()
}
