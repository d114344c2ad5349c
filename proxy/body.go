package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// A request's body can lack a length: it is chunked, or comes in HTTP/2. WSGI cannot express that, so Django and uWSGI
// take such a body for empty, and respond as if they had read it. The owner's proxy therefore gathers the body, and
// sends it with its length.
//
// But a client may also wait for the response before it ends its body, and its request does not say so. Only the server
// tells the cases apart:
//
//   - One that needs a length gets the body when all of it has arrived, however long that takes, or not at all.
//   - Any other gets a length if the body is small and comes at once, and otherwise a stream.

// gatherTime is how long the proxy waits for the end of a body that it could also stream. It covers a client that
// writes its header, its body and its end separately, and is all that a stream in both directions loses, once.
const gatherTime = 20 * time.Millisecond

// recheckInterval is how soon a waiting body notices that its server has turned out to stream bodies.
const recheckInterval = 250 * time.Millisecond

// lacksLength reports whether the proxy tries to find the length of the request's body. gRPC needs none.
func (req *request) lacksLength() bool { return req.in.ContentLength < 0 && !app.IsGRPC(req.in.Header) }

// gatherBody replaces the body of r, which lacks a length, with one that has a length or can do without.
func (e *exchange) gatherBody(r *http.Request) error {
	source := &backgroundReader{source: r.Body, buffer: make([]byte, len(buffer{}))}
	ticker := time.NewTicker(gatherTime)
	defer ticker.Stop()
	for {
		select {
		case <-e.ctx.Done():
			return context.Cause(e.ctx)
		case <-ticker.C:
			if !e.server().NeedsLength() {
				r.Body = &httponce.Body{Source: io.MultiReader(e.spool.reader(), source)}
				return nil
			}
			ticker.Reset(recheckInterval)
		case <-source.ready():
			data, err := source.take()
			if err != nil && !errors.Is(err, io.EOF) {
				return fmt.Errorf("%w: %w", errBadBody, err)
			}
			if !e.spool.fitsInMemory(data) && !e.server().NeedsLength() {
				r.Body = &httponce.Body{Source: io.MultiReader(e.spool.reader(), bytes.NewReader(data), source)}
				return nil
			}
			if err := e.spool.write(data); err != nil {
				return err
			}
			if err != nil {
				sendWithLength(r, &e.spool)
				return nil
			}
		}
	}
}

func sendWithLength(r *http.Request, body *spool) {
	r.ContentLength, r.TransferEncoding = body.size, nil
	switch {
	case body.size == 0:
		r.Body = nil
	case body.file == nil:
		r.Body = io.NopCloser(body.reader())
	default:
		r.Body = &httponce.Body{Source: body.reader()}
	}
}

// backgroundReader lets its user stop waiting for a read, without losing the data. Like any read of a request's body,
// one that is left behind ends with the handler; see [proxy.finishRequest]. It is not safe for concurrent use.
type backgroundReader struct {
	source io.Reader
	buffer []byte

	done chan struct{} // is closed when the fields below are set; nil if there is no read to take
	data []byte
	err  error
}

// ready begins a read unless there is one, and returns a channel that is closed when take has its result.
func (r *backgroundReader) ready() <-chan struct{} {
	if r.done == nil {
		done := make(chan struct{})
		r.done = done
		go func() {
			defer close(done)
			n, err := r.source.Read(r.buffer)
			r.data, r.err = r.buffer[:n], err
		}()
	}
	return r.done
}

// take returns the result of the read. The data is valid until the next call of ready.
func (r *backgroundReader) take() (data []byte, err error) {
	data, r.data, r.done = r.data, nil, nil
	return data, r.err
}

// Read continues after what take has returned.
func (r *backgroundReader) Read(p []byte) (int, error) {
	if r.done != nil {
		<-r.done
	}
	switch {
	case len(r.data) > 0:
		n := copy(p, r.data)
		r.data = r.data[n:]
		return n, nil
	case r.err != nil:
		return 0, r.err
	default:
		return r.source.Read(p)
	}
}
