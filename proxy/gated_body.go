package proxy

import (
	"errors"
	"io"
	"net/http"
)

// gatedBody is the body of the response for the client. After an upgrade to a WebSocket, it carries both directions.
type gatedBody struct{ *exchange }

// newClientResponse returns a copy of the application's response, with a [gatedBody].
func (e *exchange) newClientResponse() *http.Response {
	response := new(*e.appResponse)
	response.Trailer = response.Trailer.Clone()
	response.Body = gatedBody{e}
	removeProxyStatus(response.Header)
	allowGRPCTrailers(response)
	return response
}

// Read reads the body of the response. Each part, and also the end, must first pass [exchange.gate].
func (b gatedBody) Read(p []byte) (int, error) {
	c := b.nextChunk(p)
	if !b.upgraded() && errors.Is(c.err, io.EOF) {
		b.responsePending = false
		b.clientResponse.Trailer = b.appResponse.Trailer
		removeProxyStatus(b.clientResponse.Trailer)
	}
	if err := b.gate(c.waitsFor); err != nil {
		return 0, err
	}
	return len(c.data), c.err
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
