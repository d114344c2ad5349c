package proxy

import (
	"bytes"
	"context"
	"sync"
)

// maxChunksAhead limits the output of one response that is buffered while commits are being stored. A chunk has up
// to 32 KiB, so that is 512 KiB.
const maxChunksAhead = 16

// readAhead keeps reading a response from the application while an earlier part of that response is held back.
//
// With --sqlite, each part of a response ("chunk") is held back until the commits before it are uploaded. The chunk's
// [barriers] name those commits, and are set when the proxy reads it. So a chunk that is read later waits for more.
//
// Suppose that an upload takes 30 ms, and other requests keep committing. The header waits for one upload. If the body
// were read only then, it would also wait for the commits of those 30 ms, which it does not depend on. That takes a
// second upload, and the end of the response would take a third. With readAhead, all three wait for the same upload.
type readAhead struct {
	chunks    chan chunk
	rest      chunk // what next has not yet returned of the current chunk
	cancel    context.CancelFunc
	receiving sync.WaitGroup
}

// stop ends receiveLoop, and waits for it. Close the body first, to interrupt a read in progress.
func (r *readAhead) stop() {
	r.cancel()
	r.receiving.Wait()
}

// receiveLoop queues chunks until the response or ctx ends.
func (r *readAhead) receiveLoop(ctx context.Context, e *exchange) {
	defer close(r.chunks)
	buffer := e.buffers.Get()
	defer e.buffers.Put(buffer)
	for {
		c := e.receive(buffer)
		c.data = bytes.Clone(c.data)
		select {
		case r.chunks <- c:
		case <-ctx.Done():
			return
		}
		if c.err != nil {
			return
		}
	}
}

// next copies queued output into p. The error of a chunk is returned with the last of its data.
func (r *readAhead) next(p []byte) chunk {
	if len(r.rest.data) == 0 && r.rest.err == nil {
		received, open := <-r.chunks
		if !open {
			received.err = context.Canceled
		}
		r.rest = received
	}
	n := copy(p, r.rest.data)
	r.rest.data = r.rest.data[n:]
	if len(r.rest.data) > 0 {
		return chunk{data: p[:n], waitsFor: r.rest.waitsFor}
	}
	return chunk{data: p[:n], err: r.rest.err, waitsFor: r.rest.waitsFor}
}
