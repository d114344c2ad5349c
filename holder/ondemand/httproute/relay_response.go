package httproute

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// A client has sent this replica a request for a key that another replica owns, and a [relay] has forwarded it
// (relay.go). This file copies the owner's response back, so that the client sees the same response as if it had
// connected to the owner itself.
//
// The relay gives up on an owner that has lost the key and stays silent. beginOwnerRead starts the clock for that
// silence, and beginClientWrite stops it, so that a slow client is not blamed on the owner.

// copyBufferBytes is the largest buffer for a response body, as in io.Copy.
const copyBufferBytes = 32 << 10

// headerDelay is how long a response's header waits for the body, so that both can be sent in one packet.
const headerDelay = 10 * time.Millisecond

// respond copies the owner's response to the client. If the other replica has rejected the request, because it does not
// serve the key, respond writes nothing and returns the reason.
func (r *relay) respond(response *http.Response) error {
	if err := rejectionIn(response); err != nil {
		return err
	}

	owner, ok := response.Body.(io.ReadWriteCloser)
	if ok && response.StatusCode == http.StatusSwitchingProtocols {
		return r.tunnel(response, owner)
	}
	r.beginOwnerRead() // the header counts as progress
	r.writeHeader(response)
	if err := r.copyBody(response); err != nil {
		r.w.abort(r.forwarder.in) // so that the partial response does not look complete
	}
	r.writeTrailers(response)
	return nil
}

// rejectionIn returns the reason if response is a replica's rejection of the request, and otherwise nil.
//
// A rejection has the status 421, and echoes the request's [hop.Header], which marks a request as forwarded. The
// application never sees that header, so its own 421 responses cannot be mistaken for rejections.
func rejectionIn(response *http.Response) error {
	rejected := response.StatusCode == http.StatusMisdirectedRequest &&
		response.Header.Get(hop.Header) == response.Request.Header.Get(hop.Header)
	switch {
	case !rejected:
		return nil
	case response.Header.Get(mismatchHeader) != "":
		return errKeyMismatch
	default:
		return errNotOwner
	}
}

func (r *relay) writeTrailers(response *http.Response) {
	for name, values := range response.Trailer {
		r.w.Header().Del(name) // a header of that name would be repeated
		r.w.Header()[http.TrailerPrefix+name] = values
	}
}

// clientIsUploading reports whether an HTTP/1 client is still sending the request's body.
func (r *relay) clientIsUploading() bool {
	isStreamed := r.body.Source != nil
	return r.forwarder.in.ProtoMajor == 1 && isStreamed && !r.body.Complete()
}

// writeHeader sends the client the status and the header of the owner's response.
func (r *relay) writeHeader(response *http.Response) {
	h := r.w.Header()
	if r.forwarder.outerRequest == nil { // the request is from a client, not from a handler in this process
		dropLocalHeaders(h)
	}

	response.Header.Del("Connection")
	maps.Copy(h, response.Header)
	if r.outerCompression { // middleware here compresses the body, which changes its length
		h.Del("Content-Length")
	}

	for name := range response.Trailer {
		h.Add("Trailer", name)
	}
	if r.clientIsUploading() {
		_ = r.w.controller().EnableFullDuplex() // or the server would discard part of the upload
		h.Set("Connection", "close")            // the owner may never read the rest
	}
	r.w.WriteHeader(response.StatusCode)
}

// dropLocalHeaders removes the response headers that this replica would add to those of the owner.
//
// Middleware around the router may have set headers, as for CORS. The same middleware has run on the owner, so the
// owner's response already has them, unless the application has removed them on purpose.
func dropLocalHeaders(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name != "Connection" && name != "Content-Encoding"
	})
	// A nil value keeps net/http from adding its default.
	h["Content-Type"] = nil
	h["Date"] = nil
}

// copyBody copies the body, and flushes after each read, because the response may be a stream of events.
func (r *relay) copyBody(response *http.Response) error {
	size := int64(copyBufferBytes)
	if response.ContentLength >= 0 {
		size = min(size, response.ContentLength+1) // +1, so that the buffer is never empty
	}
	buffer := make([]byte, size)

	n, err := r.readFirst(response, buffer)
	for {
		r.beginClientWrite()
		if n > 0 {
			if _, err := r.w.Write(buffer[:n]); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		r.w.Flush()

		r.beginOwnerRead()
		n, err = response.Body.Read(buffer)
	}
}

// readFirst reads the first part of the body, and sees to it that the header is not stuck in a buffer meanwhile.
//
// A response of unknown length (-1) may be a stream, so its header is flushed immediately. A body of known length
// usually follows at once, so its header is flushed only if the read takes longer than headerDelay.
func (r *relay) readFirst(response *http.Response, p []byte) (int, error) {
	switch {
	case response.ContentLength < 0:
		r.w.Flush()
		return response.Body.Read(p)
	case response.ContentLength == 0:
		return response.Body.Read(p)
	default:
		return r.readAndFlushIfSlow(response.Body, p)
	}
}

func (r *relay) readAndFlushIfSlow(body io.Reader, p []byte) (int, error) {
	flushed := make(chan struct{})
	timer := time.AfterFunc(headerDelay, func() {
		defer close(flushed)
		r.w.Flush()
	})
	n, err := body.Read(p)
	if !timer.Stop() {
		<-flushed
	}
	return n, err
}

// tunnel copies an upgraded connection in both directions, until the owner closes it.
func (r *relay) tunnel(response *http.Response, owner io.ReadWriteCloser) error {
	client, buffer, err := r.w.Hijack()
	if err != nil {
		return fmt.Errorf("%w: upgrade the connection: %w", httponce.ErrMaybeExecuted, err)
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	defer owner.Close()

	// From the client to the owner. If the client closes only its sending side, pass that on.
	copying.Go(func() {
		_, err := io.Copy(owner, buffer.Reader)
		if err == nil {
			err = httponce.CloseWrite(owner)
		}
		if err != nil {
			_ = client.Close()
		}
	})

	// From the owner to the client, beginning with the 101 response.
	copying.Go(func() {
		defer client.Close()
		fmt.Fprintf(buffer, "HTTP/1.1 %s\r\n", response.Status)
		_ = response.Header.Write(buffer) // Flush reports errors
		fmt.Fprint(buffer, "\r\n")
		if err := buffer.Flush(); err == nil {
			_, _ = io.Copy(client, owner)
		}
	})
	<-r.w.hijacked.closed // until client is closed: by one of the goroutines, or because the relay is ended early
	return nil
}
