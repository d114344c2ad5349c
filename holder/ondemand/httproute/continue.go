package httproute

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// A replica that forwards a large or streamed body adds "Expect: 100-continue", and withholds the body until the
// owner responds with 100 Continue. This file makes the owner send that status before its handler runs.
//
// That cannot be left to net/http, which sends the status when the handler first reads the body. If a handler writes
// before it reads, an HTTP/1 server never sends the status, so the body never arrives. An HTTP/2 server sends it in the
// middle of the response, which corrupts the response.

// firstByteTimeout limits the wait for the first byte of an HTTP/2 body. In a bidirectional stream, the client
// may send nothing until the handler has written something.
const firstByteTimeout = 250 * time.Millisecond

// sendContinue sends 100 Continue before it calls next. There are two ways to do that:
//
//   - Write the status. That needs HTTP/1 and net/http's own ResponseWriter. Middleware might take it for the final
//     status, and an HTTP/2 server would send it again at the first read.
//   - Peek at the first byte of the body, which makes net/http send the status.
func sendContinue(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := newPeekableBody(r.Body)
		r.Body = body
		inner := innermost(w)
		switch {
		case r.ProtoMajor > 1:
			go body.peek()
			defer body.stopPeeking()
			body.awaitPeek(firstByteTimeout)
		case isServerWriter(inner):
			inner.WriteHeader(http.StatusContinue)
			body.allowReads()
		default: // HTTP/1 behind middleware
			body.peek()
		}

		next.ServeHTTP(w, r)
		if !body.readToEnd() {
			lingerOnClose(inner)
		}
	})
}

// peekableBody is a request body that the router may have begun to read.
type peekableBody struct {
	io.Closer
	source *httponce.Body // records whether the body has been read to its end
	reader *bufio.Reader  // of source; retains what peek has read
	ready  chan struct{}  // closed when the handler may read
	err    error          // the error of peek
}

func newPeekableBody(body io.ReadCloser) *peekableBody {
	source := &httponce.Body{Source: body}
	reader := bufio.NewReaderSize(source, 1)
	return &peekableBody{Closer: body, source: source, reader: reader, ready: make(chan struct{})}
}

func (b *peekableBody) readToEnd() bool { return b.source.Complete() }

func (b *peekableBody) awaitPeek(timeout time.Duration) {
	select {
	case <-b.ready:
	case <-time.After(timeout):
	}
}

func (b *peekableBody) stopPeeking() {
	_ = b.Close() // unblocks peek
	<-b.ready
}

// peek waits for the first byte, which makes the server send 100 Continue.
func (b *peekableBody) peek() {
	_, b.err = b.reader.Peek(1)
	b.allowReads()
}

func (b *peekableBody) allowReads() { close(b.ready) }

func (b *peekableBody) Read(p []byte) (int, error) {
	<-b.ready
	if b.err != nil {
		return 0, b.err
	}
	return b.reader.Read(p)
}

// lingerOnClose makes net/http wait briefly before it closes the connection of w.
//
// Closing a connection with an unread upload resets it, and the sender can lose the response. net/http has no API
// for the wait, but does wait after a body has exceeded an [http.MaxBytesReader]. So this function reads one byte
// through such a reader with a limit of 0.
func lingerOnClose(w http.ResponseWriter) {
	_, _ = io.ReadAll(http.MaxBytesReader(w, io.NopCloser(strings.NewReader("x")), 0))
}

// innermost unwraps w as far as its middleware allows.
func innermost(w http.ResponseWriter) http.ResponseWriter {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return innermost(wrapper.Unwrap())
	}
	return w
}

// isServerWriter reports whether w is net/http's own. That type is not exported, so it is recognized by a method that
// wrappers rarely have.
func isServerWriter(w http.ResponseWriter) bool {
	_, ok := w.(interface{ EnableFullDuplex() error })
	return ok
}
