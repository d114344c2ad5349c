package web

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

const (
	// readTimeout is how long a client may take to send a request.
	readTimeout = 10 * time.Second
	// chunkBytes is how much of a body is read before it is accounted for.
	chunkBytes = 16 << 10
)

// body is the body of a request, in memory. It carries the error of its decoder past the gateway,
// which would only keep the text.
type body struct {
	*bytes.Reader
	rejection error
}

// Close implements [io.Closer].
func (*body) Close() error { return nil }

// tooLargeError refuses a request that is too large, and would be again.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

// bodies is a handler that reads each request as a whole before next serves it. A server would else
// wait for the rest of what nobody reads, for as long as the client wants, and would not notice that
// the client has gone.
type bodies struct {
	next  http.Handler
	calls Calls
}

// ServeHTTP implements [http.Handler].
func (b *bodies) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	writer := deadlineWriter{w, control}
	if r.ContentLength > wire.MaxRequestBytes {
		writeFailure(writer, r, tooLargeError{wire.ErrRequestTooLarge()})
		return
	}
	_ = control.SetReadDeadline(time.Now().Add(readTimeout))
	data, release, err := b.read(r)
	defer release()
	if err != nil { // the deadline stays, for what the server reads to be rid of the rest
		writeFailure(writer, r, err)
		return
	}
	_ = control.SetReadDeadline(time.Time{})
	r = r.WithContext(r.Context())
	r.Body = &body{Reader: bytes.NewReader(data)}
	b.next.ServeHTTP(writer, r)
}

// read returns the body of r. The caller has to call release when it is needed no longer.
func (b *bodies) read(r *http.Request) (data []byte, release func(), err error) {
	var buffer bytes.Buffer
	var releases []func()
	release = func() {
		for _, done := range releases {
			done()
		}
	}
	for err == nil && buffer.Len() <= wire.MaxRequestBytes {
		var n int64
		if n, err = io.CopyN(&buffer, r.Body, chunkBytes); n > 0 {
			done, err := b.calls.ReserveBody(r, 2*int(n)) // the buffer grows by doubling
			if err != nil {
				return nil, release, err
			}
			releases = append(releases, done)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	data = buffer.Bytes()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = &lease.InvalidError{Field: "request", Problem: "is incomplete", Limit: fmt.Sprintf("sent within %v", readTimeout)}
	case err != nil:
		err = &lease.InvalidError{Field: "request", Problem: fmt.Sprintf("cannot be read (%v)", err), Limit: "sent as its headers say"}
	case len(data) > wire.MaxRequestBytes:
		err = tooLargeError{wire.ErrRequestTooLarge()}
	}
	return data, release, err
}
