package httponce

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// streamedBody is a request body whose reads can be interrupted, because they go through a pipe.
//
// When a connection fails, http.Transport reports that only after its pending read of the body has returned. A
// client may keep a stream open without sending anything, as in gRPC, and would then never learn of the
// failure.
type streamedBody struct {
	reader *io.PipeReader
	// start begins to copy the source into the pipe, in a goroutine. That ends at the latest when the handler
	// has returned, because the HTTP server then closes the source.
	start func()
	// atEnd, if not nil, is called when all of the body has been read.
	atEnd func()
}

// newStreamedBody reads nothing before the first Read, so that a request that is rejected can be sent elsewhere.
func newStreamedBody(ctx context.Context, source io.Reader) *streamedBody {
	reader, writer := io.Pipe()
	context.AfterFunc(ctx, func() { writer.CloseWithError(context.Cause(ctx)) })
	copySource := func() {
		_, err := io.Copy(writer, source)
		writer.CloseWithError(err)
	}
	return &streamedBody{reader: reader, start: sync.OnceFunc(func() { go copySource() })}
}

func (b *streamedBody) Read(p []byte) (int, error) {
	b.start()
	n, err := b.reader.Read(p)
	if errors.Is(err, io.EOF) && b.atEnd != nil {
		b.atEnd()
	}
	return n, err
}

// resetUnlessComplete makes conn end with a reset until the body has been sent, even if this process is killed. Gunicorn
// and wsgiref take an ordinary close for the end of a body, even if that is shorter than its Content-Length. It must be
// called before the first Read.
func (b *streamedBody) resetUnlessComplete(conn net.Conn) {
	const resetOnClose, deliverOnClose = 0, -1
	if tcp, ok := conn.(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(resetOnClose) // it fails only if the connection is closed
		b.atEnd = func() { _ = tcp.SetLinger(deliverOnClose) }
	}
}

func (b *streamedBody) Close() error { return b.reader.Close() }
