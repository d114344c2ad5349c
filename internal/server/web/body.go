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

// body is a request body that has been read into memory.
type body struct {
	*bytes.Reader
	// rejection is the error of decoding the body, if any. grpc-gateway, which decodes it, keeps only the text of such
	// an error. So [jsonCodec.NewDecoder] stores it here, where [failureOf] finds it.
	rejection error
}

// Close implements [io.Closer].
func (*body) Close() error { return nil }

// tooLargeError rejects an oversized request. A retry cannot succeed.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

// bodyBufferer is the outermost handler. It authenticates a request that has a body, reads the whole body within limits
// of size and time, and then calls the next handler.
//
// If a handler left a body unread, net/http would wait indefinitely to drain it, and would not notice that the
// client has disconnected.
type bodyBufferer struct {
	next http.Handler
	// guard wraps a handler in the origin and host checks that b.next performs. deny() bypasses b.next, but needs them
	// too, because a browser shows a rejection to a web page only if it has the CORS headers.
	guard func(http.Handler) http.Handler
	calls Calls
}

// ServeHTTP implements [http.Handler].
func (b *bodyBufferer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	writer := deadlineWriter{w, control}
	// After a rejection, this deadline stays in place, and limits how long the rest of the body is drained.
	_ = control.SetReadDeadline(time.Now().Add(readTimeout))
	var data []byte
	hasBody := r.ContentLength != 0                                 // includes -1, for an unknown length
	isPing := r.Method == http.MethodPost && r.URL.Path == pingPath // it makes no call, which would authenticate it
	if hasBody || isPing {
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
func (b *bodyBufferer) deny(w deadlineWriter, r *http.Request, err error) {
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

// readBody returns the body of r. It reports the memory of each chunk to reserve(), which fails if the client uses too
// much.
func readBody(r *http.Request, reserve func(bytes int) error) ([]byte, error) {
	if r.ContentLength > wire.MaxRequestBytes {
		return nil, tooLargeError{wire.ErrRequestTooLarge()}
	}
	var buffer bytes.Buffer
	for buffer.Len() <= wire.MaxRequestBytes {
		n, readErr := io.CopyN(&buffer, r.Body, chunkBytes)
		if n > 0 {
			if err := reserve(2 * int(n)); err != nil { // the buffer grows by doubling
				return nil, err
			}
		}
		if errors.Is(readErr, io.EOF) {
			break
		}
		if readErr != nil {
			return buffer.Bytes(), unreadableBodyError(readErr)
		}
	}

	if buffer.Len() > wire.MaxRequestBytes {
		return buffer.Bytes(), tooLargeError{wire.ErrRequestTooLarge()}
	}
	return buffer.Bytes(), nil
}

// unreadableBodyError returns the rejection of a request whose body has failed with readErr.
func unreadableBodyError(readErr error) error {
	if errors.Is(readErr, os.ErrDeadlineExceeded) {
		return &lease.InvalidError{
			Field:   "request",
			Problem: "is incomplete",
			Limit:   fmt.Sprintf("sent within %v", readTimeout),
		}
	}
	return &lease.InvalidError{
		Field:   "request",
		Problem: fmt.Sprintf("cannot be read (%v)", readErr),
		Limit:   "consistent with its headers",
	}
}
