package httproute

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// firstByteTimeout limits the wait for the first byte of an HTTP/2 body. In a bidirectional stream, the client
// may send nothing until the handler has written something.
const firstByteTimeout = 250 * time.Millisecond

// requestBodyFirst sends 100 Continue before it calls next. net/http sends it only at the first read of the body,
// and not once the response has begun. A handler that writes before it reads would never get the body.
func requestBodyFirst(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := newRequestedBody(r.Body)
		r.Body = body
		inner := innermost(w)
		if r.ProtoMajor > 1 {
			body.requestInHTTP2()
			defer body.stopPeeking()
		} else {
			body.requestInHTTP1(inner)
		}

		next.ServeHTTP(w, r)
		if !body.source.Complete() {
			lingerOnClose(inner)
		}
	})
}

// requestedBody is a request body that the router may have begun to read.
type requestedBody struct {
	io.Closer
	source *httponce.Body // records whether the body has been read to its end
	reader *bufio.Reader  // of source; retains what peek has read
	ready  chan struct{}  // closed when the handler may read
	err    error          // the error of peek
}

func newRequestedBody(body io.ReadCloser) *requestedBody {
	source := &httponce.Body{Source: body}
	reader := bufio.NewReaderSize(source, 1)
	return &requestedBody{Closer: body, source: source, reader: reader, ready: make(chan struct{})}
}

// requestInHTTP1 sends 100 Continue.
func (b *requestedBody) requestInHTTP1(w http.ResponseWriter) {
	_, isServersWriter := w.(interface{ EnableFullDuplex() error }) // only net/http's usually has this
	if !isServersWriter {
		b.peek() // middleware might take WriteHeader(100) for the final status
		return
	}
	w.WriteHeader(http.StatusContinue)
	close(b.ready)
}

// requestInHTTP2 reads before the handler can write, because in HTTP/2 the first read sends 100 Continue even if that
// corrupts a response that has begun. The caller must call stopPeeking.
func (b *requestedBody) requestInHTTP2() {
	go b.peek()
	select {
	case <-b.ready:
	case <-time.After(firstByteTimeout):
	}
}

func (b *requestedBody) stopPeeking() {
	_ = b.Close()
	<-b.ready
}

// peek waits for the first byte, which makes the server send 100 Continue.
func (b *requestedBody) peek() {
	_, b.err = b.reader.Peek(1)
	close(b.ready)
}

func (b *requestedBody) Read(p []byte) (int, error) {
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
