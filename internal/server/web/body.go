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
	next http.Handler
	// guard applies the origin and host rules of next to another handler.
	guard func(http.Handler) http.Handler
	calls Calls
}

// ServeHTTP implements [http.Handler].
func (b *bodies) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	writer := deadlineWriter{w, control}
	_ = control.SetReadDeadline(time.Now().Add(readTimeout)) // after a rejection, it limits draining
	var data []byte
	if r.ContentLength != 0 {
		reserve, release, err := b.calls.AdmitBody(r, w.Header())
		if err != nil {
			b.deny(writer, r, err)
			return
		}
		defer release()
		data, err = readBody(r, reserve)
		if err != nil {
			writeFailure(writer, r, err)
			return
		}
	}

	_ = control.SetReadDeadline(time.Time{})
	r = r.WithContext(r.Context()) // a copy, because a handler must not change its request
	r.Body = &body{Reader: bytes.NewReader(data)}
	b.next.ServeHTTP(writer, r)
}

// deny responds without waiting for the body. On HTTP/1 it then discards the body, because many
// clients read no response until they have sent all of it.
func (b *bodies) deny(w deadlineWriter, r *http.Request, err error) {
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
		defer func() {
			_ = w.control.Flush() // fails only if the client is gone
			_, _ = io.CopyN(io.Discard, r.Body, wire.MaxRequestBytes)
		}()
	}
	reject := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { writeFailure(w, r, err) })
	b.guard(reject).ServeHTTP(w, r)
}

// readBody returns the body of r, and accounts for it with reserve.
func readBody(r *http.Request, reserve func(bytes int) error) (data []byte, err error) {
	if r.ContentLength > wire.MaxRequestBytes {
		return nil, tooLargeError{wire.ErrRequestTooLarge()}
	}
	var buffer bytes.Buffer
	for err == nil && buffer.Len() <= wire.MaxRequestBytes {
		var n int64
		n, err = io.CopyN(&buffer, r.Body, chunkBytes)
		if n > 0 {
			if err := reserve(2 * int(n)); err != nil { // the buffer grows by doubling
				return nil, err
			}
		}
	}

	if errors.Is(err, io.EOF) {
		err = nil
	}
	data = buffer.Bytes()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = &lease.InvalidError{
			Field:   "request",
			Problem: "is incomplete",
			Limit:   fmt.Sprintf("sent within %v", readTimeout),
		}
	case err != nil:
		err = &lease.InvalidError{
			Field:   "request",
			Problem: fmt.Sprintf("cannot be read (%v)", err),
			Limit:   "consistent with its headers",
		}
	case len(data) > wire.MaxRequestBytes:
		err = tooLargeError{wire.ErrRequestTooLarge()}
	}
	return data, err
}
