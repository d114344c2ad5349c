package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// An HTTP/2 client can send a whole window of a body that nobody is reading, and net/http keeps that in memory. A small
// window would slow every upload, so it is large, and counts toward the request's place until the body has ended:
//
//   - A body with a length counts from its admission.
//   - One without is mostly a small gRPC message, or a stream that is idle. It counts only from when it gets ahead of
//     its reader until the next lull, which a [watchedBody] detects. If there is no memory then, the request is cut.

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
	// lullTime is how long such a body must bring less than maxBacklogBytes before its window no longer counts. An upload
	// that gave it back between two round trips could lose it to a newer request.
	lullTime = time.Second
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
		req.watched.start(func(bytes int64) bool { return a.resizeWindow(req, bytes) })
	}
}

// watchedBody is an HTTP/2 body without a length. net/http does not tell how much of one it has buffered, so this keeps
// that buffer empty by reading ahead, except while the window is paid for. It allows one reader at a time.
type watchedBody struct {
	source   io.ReadCloser
	ctx      context.Context         // of the request
	cut      context.CancelCauseFunc // ends ctx
	watching sync.WaitGroup

	mu          sync.Mutex
	changed     sync.Cond
	backlog     bytes.Buffer
	readAhead   bool  // only the goroutine of start may begin a read of the source
	err         error // follows the backlog
	inSource    bool  // Read is reading the source, so it has caught up
	recentBytes int   // what Read has got from the source since the last check for a lull
}

// newWatchedBody returns the body of r, and a copy of r whose context it can end. The caller must call close.
func newWatchedBody(r *http.Request) (*watchedBody, *http.Request) {
	ctx, cut := context.WithCancelCause(r.Context())
	b := &watchedBody{source: r.Body, ctx: ctx, cut: cut}
	b.changed.L = &b.mu
	r = r.WithContext(ctx)
	r.Trailer = nil // the last read writes to that map, even while the handler is copying it; no hop passes it on
	return b, r
}

// start begins to read ahead, and must precede Read. resize sets how many bytes count as unread, and reports whether
// there is room. It is not called after close, nor after Read has reached the end.
func (b *watchedBody) start(resize func(bytes int64) bool) {
	b.readAhead = true
	b.watching.Go(func() {
		for b.watch(resize) == nil && b.awaitLull(resize) {
		}
	})
}

// watch reads ahead until the body needs its window, and then leaves the source to Read. An error ends the body.
func (b *watchedBody) watch(resize func(int64) bool) error {
	err := b.fillBacklog()
	if err == nil && !resize(maxBacklogBytes+streamWindow) {
		err = errNoWindow
		b.cut(err)
		_ = b.source.Close() // drops what net/http has buffered, and what follows
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.readAhead, b.err, b.recentBytes = false, err, 0
	b.changed.Broadcast()
	return err
}

// awaitLull reports whether it has given the window back and taken over the source, before the request has ended.
func (b *watchedBody) awaitLull(resize func(int64) bool) bool {
	for wakeup.Sleep(b.ctx, lullTime) {
		if b.takeOverInLull(resize) {
			return true
		}
	}
	return false
}

func (b *watchedBody) takeOverInLull(resize func(int64) bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	isLull := b.inSource && b.recentBytes < maxBacklogBytes
	b.recentBytes = 0
	if !isLull {
		return false
	}
	resize(maxBacklogBytes) // shrinking always succeeds
	b.readAhead, b.backlog = true, bytes.Buffer{}
	for b.inSource {
		b.changed.Wait()
	}
	return true
}

// fillBacklog reads until the backlog is full, or the source returns an error.
func (b *watchedBody) fillBacklog() error {
	part := make([]byte, backlogReadBytes)
	for {
		n, err := b.source.Read(part)
		b.mu.Lock()
		b.backlog.Write(part[:n])
		full := b.backlog.Len() >= maxBacklogBytes
		b.changed.Broadcast()
		b.mu.Unlock()
		if err != nil || full {
			return err
		}
	}
}

func (b *watchedBody) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if n, err := b.readBacklog(p); n > 0 || err != nil {
		return n, err
	}
	n, err := b.source.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inSource = false
	b.recentBytes += n
	b.changed.Broadcast()
	return n, err
}

// readBacklog returns neither data nor an error if the caller must read the source, and then clear inSource.
func (b *watchedBody) readBacklog(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.readAhead && b.backlog.Len() == 0 {
		b.changed.Wait()
	}
	if b.backlog.Len() > 0 {
		return b.backlog.Read(p)
	}
	b.inSource = b.err == nil
	return 0, b.err
}

// close interrupts any read, and waits until the body is no longer watched.
func (b *watchedBody) close() {
	_ = b.source.Close()
	b.cut(nil)
	b.watching.Wait()
}

// lacksWindow reports whether the request was cut because there was no memory for its body.
func (req *request) lacksWindow() bool {
	return errors.Is(context.Cause(req.in.Context()), errNoWindow)
}
