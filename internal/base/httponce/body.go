package httponce

import (
	"io"
	"net/http"
	"sync/atomic"
)

// Body wraps the body of an incoming request, for use in the outgoing one. An http.Transport may go on reading
// a body after RoundTrip has returned, so the caller takes it back with Detach. If nothing was read by then,
// the request can still be sent elsewhere.
type Body struct {
	Source io.Reader

	state atomic.Int32 // bodyUnread, bodyRead, bodyDetachedUnread or bodyDetachedRead
}

const (
	bodyUnread = iota
	bodyRead
	bodyDetachedUnread
	bodyDetachedRead
)

func (b *Body) Read(p []byte) (int, error) {
	b.state.CompareAndSwap(bodyUnread, bodyRead)
	if b.state.Load() != bodyRead {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.Source.Read(p)
}

// Close does nothing. Closing the source would wait for the rest of the upload.
func (b *Body) Close() error { return nil }

// Detach makes further reads fail, and reports whether there has been one.
func (b *Body) Detach() bool {
	b.state.CompareAndSwap(bodyUnread, bodyDetachedUnread)
	b.state.CompareAndSwap(bodyRead, bodyDetachedRead)
	return b.state.Load() == bodyDetachedRead
}
