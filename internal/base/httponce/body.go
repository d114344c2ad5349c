package httponce

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
)

// Body wraps the body of an incoming request, for use in the outgoing one. An http.Transport may go on reading
// a body after RoundTrip has returned, so the caller takes it back with Detach. If nothing was read by then,
// the request can still be sent elsewhere.
type Body struct {
	Source io.Reader

	state    atomic.Int32                       // bodyUnread, bodyRead, bodyDetachedUnread or bodyDetachedRead
	complete atomic.Bool                        // Source has returned EOF
	tooLarge atomic.Pointer[http.MaxBytesError] // kept here, because the error of RoundTrip may omit it
}

const (
	bodyUnread = iota
	bodyRead
	bodyDetachedUnread
	bodyDetachedRead
)

func (b *Body) Read(p []byte) (int, error) {
	b.state.CompareAndSwap(bodyUnread, bodyRead)
	switch {
	case b.complete.Load(): // do not touch Source again: the HTTP server may have closed it
		return 0, io.EOF
	case b.state.Load() != bodyRead: // it is detached
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := b.Source.Read(p)
	b.complete.Store(errors.Is(err, io.EOF))
	if limit, ok := errors.AsType[*http.MaxBytesError](err); ok {
		b.tooLarge.Store(limit)
	}
	return n, err
}

// Complete reports whether the source has been read to its end.
func (b *Body) Complete() bool { return b.complete.Load() }

// TooLarge returns the error of an [http.MaxBytesReader] in the source, or nil.
func (b *Body) TooLarge() *http.MaxBytesError { return b.tooLarge.Load() }

// Detach makes further reads fail, and reports whether there has been one.
func (b *Body) Detach() bool {
	b.state.CompareAndSwap(bodyUnread, bodyDetachedUnread)
	b.state.CompareAndSwap(bodyRead, bodyDetachedRead)
	return b.state.Load() == bodyDetachedRead
}
