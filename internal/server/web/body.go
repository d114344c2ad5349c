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

// body is a buffered request body. It carries the decoder's error past the gateway, which would
// preserve only the text.
type body struct {
	*bytes.Reader
	rejection error
}

// Close implements [io.Closer].
func (*body) Close() error { return nil }

// tooLargeError rejects an oversized request. A retry cannot succeed.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

// bodies buffers each request body before calling next. Otherwise the server would wait
// indefinitely to drain an unread body, and would not notice a disconnect.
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
	if err != nil { // leave the deadline set while the server drains the body
		writeFailure(writer, r, err)
		return
	}
	_ = control.SetReadDeadline(time.Time{})
	r = r.WithContext(r.Context())
	r.Body = &body{Reader: bytes.NewReader(data)}
	b.next.ServeHTTP(writer, r)
}

// read returns the body of r. The caller must call release when done with it.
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
		err = &lease.InvalidError{Field: "request", Problem: fmt.Sprintf("cannot be read (%v)", err), Limit: "consistent with its headers"}
	case len(data) > wire.MaxRequestBytes:
		err = tooLargeError{wire.ErrRequestTooLarge()}
	}
	return data, release, err
}
