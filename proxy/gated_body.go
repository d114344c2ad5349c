package proxy

import (
	"errors"
	"io"
	"net/http"
)

// gatedBody is the body of the response for the client. It passes the application's body through [exchange.gate],
// which waits until the tenant's commits are stored, and then checks the lease. So a client never sees data that the
// next owner would lack.
//
// After an upgrade to a WebSocket, it carries both directions.
type gatedBody struct{ *exchange }

// newClientResponse returns a copy of the application's response, with a [gatedBody].
func (e *exchange) newClientResponse() *http.Response {
	response := new(*e.appResponse)
	response.Trailer = response.Trailer.Clone()
	response.Body = gatedBody{e}
	removeProxyStatus(response.Header) // the application's response must not pass for one of the proxy's own
	allowGRPCTrailers(response)
	return response
}

// Read reads the next part of the application's body into p. It returns that part, or the end of the body, only
// after it has passed the gate.
func (b gatedBody) Read(p []byte) (int, error) {
	part := b.nextChunk(p)
	complete := !b.upgraded() && errors.Is(part.err, io.EOF)
	if complete { // the trailers have now arrived too
		b.responsePending = false
		b.clientResponse.Trailer = b.appResponse.Trailer
		removeProxyStatus(b.clientResponse.Trailer)
	}
	// part.waitsFor marks the commits that the application had made when it sent this part.
	if err := b.gate(part.waitsFor); err != nil {
		return 0, err
	}
	return len(part.data), part.err
}

// Write sends a WebSocket client's data to the application, if the lease is still held.
func (b gatedBody) Write(p []byte) (int, error) {
	if err := b.checkOwnership(); err != nil {
		return 0, err
	}
	conn, upgraded := b.appBody.(io.Writer)
	if !upgraded {
		return 0, http.ErrNotSupported
	}
	return conn.Write(p)
}

func (b gatedBody) Close() error { return b.appBody.Close() }
