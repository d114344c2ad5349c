package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// gate waits until the commits are stored, and then asks whether the tenants may respond. If it returns nil, the output
// may leave. The order matters: only if the lease is still held after the upload does every later owner restore it.
func (e *exchange) gate(b barriers) error {
	if err := e.awaitCommits(b); err != nil {
		return err
	}
	return e.checkOwnership()
}

func (e *exchange) awaitCommits(b barriers) error {
	if b.passed() {
		return nil
	}
	began := e.instance.now()
	defer func() { e.request.access.store.add(e.instance.now() - began) }()
	for _, barrier := range b {
		if err := barrier.Wait(e.ctx); err != nil {
			return err
		}
	}
	return nil
}

// checkOwnership returns nil if each key of the exchange may respond.
func (e *exchange) checkOwnership() error {
	for _, route := range e.routes {
		if err := route.Check(); err != nil {
			return err
		}
	}
	return nil
}

// barriers has the commits that must be stored before some output may leave, for each of [exchange.routes].
type barriers [2]tenantdb.Barrier

// currentBarriers returns the barriers for everything that the application has committed so far.
func (e *exchange) currentBarriers() (b barriers) {
	for i, route := range e.routes {
		if route.State.database != nil {
			b[i] = route.State.database.Barrier()
		}
	}
	return b
}

func (b barriers) passed() bool { return b[0].Passed() && b[1].Passed() }

// maxShortBodyBytes is the size of net/http's write buffer, in which a short body would wait for its end anyway.
const maxShortBodyBytes = 4 << 10

// gateResponse returns the response for the client, once its header has passed the gate: even that can acknowledge a
// write. A short body passes together with the header, so that both wait for the same upload.
func (e *exchange) gateResponse() (*http.Response, error) {
	response := new(*e.appResponse)
	response.Trailer = response.Trailer.Clone()
	removeProxyHeaders(response.Header)
	allowGRPCTrailers(response)

	if !e.hasShortBody() {
		response.Body = gatedBody{e, response}
		commits := e.currentBarriers()
		e.readAheadIfWaiting(commits)
		return response, e.gate(commits)
	}
	body, err := io.ReadAll(appBody{e})
	if err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, e.gate(e.currentBarriers())
}

func (e *exchange) hasShortBody() bool {
	r := e.appResponse
	isStream := isEventStream(r.Header) || e.upgraded() || r.ProtoMajor > 1
	return !isStream && 0 <= r.ContentLength && r.ContentLength <= maxShortBodyBytes
}

func isEventStream(h http.Header) bool {
	return strings.HasPrefix(strings.ToLower(h.Get("Content-Type")), "text/event-stream")
}

// appBody is the body of the application's response, before the gate.
type appBody struct{ *exchange }

func (b appBody) Read(p []byte) (int, error) {
	began := b.instance.now()
	n, err := b.appResponse.Body.Read(p)
	b.request.access.addRead(b.instance.now() - began)
	if n > 0 {
		b.sentVia.NoteResponse()
	}
	if errors.Is(err, io.EOF) {
		err = cmp.Or(b.sentVia.CheckEnd(b.ctx, b.appResponse), err)
	}
	if errors.Is(err, io.EOF) && !b.upgraded() {
		b.pending.Store(false)
	}
	return n, err
}

// gatedBody is the body of the response for the client. For a WebSocket, it carries both directions.
type gatedBody struct {
	*exchange
	response *http.Response
}

// Read returns the next part of the body, or its end, once that has passed the gate.
func (b gatedBody) Read(p []byte) (int, error) {
	part := b.nextChunk(p)
	b.request.pacing.awaitCopy(len(part.data))
	if err := b.gate(part.waitsFor); err != nil {
		return 0, err
	}
	if errors.Is(part.err, io.EOF) && !b.upgraded() {
		b.response.Trailer = b.appResponse.Trailer
		removeProxyHeaders(b.response.Trailer)
	}
	return len(part.data), part.err
}

// Write sends a WebSocket client's data to the application, if the tenants may still respond.
func (b gatedBody) Write(p []byte) (int, error) {
	if err := b.checkOwnership(); err != nil {
		return 0, err
	}
	conn, upgraded := b.appResponse.Body.(io.Writer)
	if !upgraded {
		return 0, http.ErrNotSupported
	}
	return conn.Write(p)
}

// Close leaves that to [exchange.end]. Closing an HTTP/2 body twice corrupts its connection's flow control.
func (b gatedBody) Close() error { return nil }

// chunk is the result of a read from the application.
type chunk struct {
	data     []byte
	err      error
	waitsFor barriers
}

// receive reads from the application, and notes which commits the data must wait for.
func (e *exchange) receive(p []byte) chunk {
	n, err := appBody{e}.Read(p)
	return chunk{data: p[:n], err: err, waitsFor: e.currentBarriers()}
}

// nextChunk reads the next output into p. It has not passed the gate.
//
// It reads directly from the application until some output has to wait. From then on, a [readAhead] does the reading.
func (e *exchange) nextChunk(p []byte) chunk {
	if ahead := e.ahead.Load(); ahead != nil {
		return ahead.next(p)
	}
	c := e.receive(p)
	if c.err == nil {
		e.readAheadIfWaiting(c.waitsFor)
	}
	return c
}

// readAheadIfWaiting starts a [readAhead] if the gate will have to wait for b.
func (e *exchange) readAheadIfWaiting(b barriers) {
	if b.passed() {
		return
	}
	ahead := &readAhead{chunks: make(chan chunk, maxChunksAhead)}
	ahead.receiving.Go(func() { ahead.receiveLoop(e) })
	e.ahead.Store(ahead)
}

// awaitReadAhead waits for the readAhead of an exchange that has ended.
func (e *exchange) awaitReadAhead() {
	if ahead := e.ahead.Load(); ahead != nil {
		ahead.receiving.Wait()
	}
}

// maxChunksAhead limits the output of one response that is buffered while commits are being stored. A chunk has up
// to 32 KiB, so that is 512 KiB.
const maxChunksAhead = 16

// readAhead keeps reading a response from the application while an earlier part of that response is held back.
//
// Suppose that an upload takes 30 ms, and other requests keep committing. The header waits for one upload. If the body
// were read only then, it would also wait for the commits of those 30 ms, which it does not depend on. That takes a
// second upload, and the end of the response would take a third. With readAhead, all three wait for the same upload.
type readAhead struct {
	chunks    chan chunk
	rest      chunk // what next has not yet returned of the current chunk
	receiving sync.WaitGroup
}

// receiveLoop queues chunks until the response or the exchange ends.
func (r *readAhead) receiveLoop(e *exchange) {
	defer close(r.chunks)
	buffer := e.buffers.Get()
	defer e.buffers.Put(buffer)
	for {
		c := e.receive(buffer)
		c.data = bytes.Clone(c.data)
		select {
		case r.chunks <- c:
		case <-e.ctx.Done():
			return
		}
		if c.err != nil {
			return
		}
	}
}

// next copies queued output into p. The error of a chunk is returned with the last of its data.
func (r *readAhead) next(p []byte) chunk {
	if len(r.rest.data) == 0 && r.rest.err == nil {
		received, open := <-r.chunks
		if !open {
			received.err = context.Canceled
		}
		r.rest = received
	}
	n := copy(p, r.rest.data)
	r.rest.data = r.rest.data[n:]
	if len(r.rest.data) > 0 {
		return chunk{data: p[:n], waitsFor: r.rest.waitsFor}
	}
	return chunk{data: p[:n], err: r.rest.err, waitsFor: r.rest.waitsFor}
}
