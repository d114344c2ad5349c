package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
)

// An HTTP/2 client can send a whole window of a body that nobody is reading, and net/http keeps that in memory. A small
// window would slow every upload, so it is large, and counts toward the request's place until the body has ended:
//
//   - A body with a length counts from its admission.
//   - One without is mostly a small gRPC message, or a stream that is idle. It counts only once it has got ahead of its
//     reader, which a [watchedBody] detects. If there is no memory then, the request is cut.

// An HTTP/2 connection reopens its window only as handlers read. So it must have room for the windows of all its
// streams, or one tenant's unread upload would block the others. net/http documents less than 4 MiB, but accepts more,
// as TestUnreadUploadsBlockNoOtherStream checks.
const (
	maxStreams   = 250
	streamWindow = 1 << 20 // also the most that a request can upload in one round trip
)

const (
	// maxBacklogBytes is how far a body without a length can get ahead of its reader before its window counts.
	maxBacklogBytes = 32 << 10
	// backlogReadBytes is small, because each idle stream holds such a buffer.
	backlogReadBytes = 8 << 10
)

var errNoWindow = errors.New("the key, the connection or the replica has too many unread uploads")

// needsWatching reports whether r has an HTTP/2 body without a length.
func needsWatching(r *http.Request) bool { return r.ProtoMajor == 2 && r.ContentLength < 0 }

// initialWindowBytes returns how much of the body of req counts as unread at its admission.
func initialWindowBytes(req *request) int64 {
	switch {
	case req.watched != nil:
		return maxBacklogBytes
	case req.in.ProtoMajor == 2 && req.isStreamed():
		return min(req.in.ContentLength, streamWindow)
	default:
		return 0
	}
}

// trackWindow keeps the place of an admitted request in step with its unread body. It must precede any read.
func (a *admission) trackWindow(req *request) {
	if req.windowBytes == 0 {
		return
	}
	req.body.atEnd = func() { a.resizeWindow(req, 0) }
	if req.watched != nil {
		req.watched.start(func() bool { return a.resizeWindow(req, maxBacklogBytes+streamWindow) })
	}
}

// watchedBody is an HTTP/2 body without a length. net/http does not tell how much of one it has buffered, so this keeps
// that buffer empty by reading ahead, until the window is paid for. It allows one reader at a time.
type watchedBody struct {
	source   io.ReadCloser
	cut      context.CancelCauseFunc // ends the request
	watching sync.WaitGroup

	mu        sync.Mutex
	changed   sync.Cond
	backlog   bytes.Buffer
	readAhead bool  // the goroutine of start is running, so only that may read the source
	err       error // follows the backlog
}

// newWatchedBody returns the body of r, and a copy of r whose context it can end. The caller must call close.
func newWatchedBody(r *http.Request) (*watchedBody, *http.Request) {
	ctx, cut := context.WithCancelCause(r.Context())
	b := &watchedBody{source: r.Body, cut: cut}
	b.changed.L = &b.mu
	r = r.WithContext(ctx)
	r.Trailer = nil // the last read writes to that map, even while the handler is copying it; no hop passes it on
	return b, r
}

// start begins to read ahead, and must precede Read. takeWindow is called at most once, and not after close.
func (b *watchedBody) start(takeWindow func() bool) {
	b.readAhead = true
	b.watching.Go(func() {
		err := b.fillBacklog()
		if err == nil && !takeWindow() {
			err = errNoWindow
			b.cut(err)
			_ = b.source.Close() // drops what net/http has buffered, and what follows
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.readAhead, b.err = false, err
		b.changed.Signal()
	})
}

// fillBacklog reads until the backlog is full, or the source returns an error.
func (b *watchedBody) fillBacklog() error {
	part := make([]byte, backlogReadBytes)
	for {
		n, err := b.source.Read(part)
		b.mu.Lock()
		b.backlog.Write(part[:n])
		full := b.backlog.Len() >= maxBacklogBytes
		b.changed.Signal()
		b.mu.Unlock()
		if err != nil || full {
			return err
		}
	}
}

func (b *watchedBody) Read(p []byte) (int, error) {
	if n, err := b.readBacklog(p); n > 0 || err != nil || len(p) == 0 {
		return n, err
	}
	return b.source.Read(p)
}

// readBacklog returns neither data nor an error if the rest of the body must come from the source.
func (b *watchedBody) readBacklog(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.readAhead && b.backlog.Len() == 0 {
		b.changed.Wait()
	}
	if b.backlog.Len() > 0 {
		return b.backlog.Read(p)
	}
	return 0, b.err
}

// close interrupts any read, and waits until the body is no longer watched.
func (b *watchedBody) close() {
	_ = b.source.Close()
	b.watching.Wait()
	b.cut(nil)
}

// lacksWindow reports whether the request was cut because there was no memory for its body.
func (req *request) lacksWindow() bool {
	return errors.Is(context.Cause(req.in.Context()), errNoWindow)
}
