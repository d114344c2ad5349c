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

// This file copies the owner's response to the client. relay.go sends the request.

// copyBufferBytes is the largest buffer for a response body, as in io.Copy.
const copyBufferBytes = 32 << 10

// headerDelay is how long a header waits to share a packet with a body of known length.
const headerDelay = 10 * time.Millisecond

// respond copies the owner's response to the client. If it is a rejection (see [reject]), respond writes
// nothing and returns the reason.
func (r *relay) respond(response *http.Response) error {
	rejected := response.StatusCode == http.StatusMisdirectedRequest &&
		response.Header.Get(hop.Header) == response.Request.Header.Get(hop.Header)
	if rejected {
		if response.Header.Get(mismatchHeader) != "" {
			return errKeyMismatch
		}
		return errNotOwner
	}

	owner, ok := response.Body.(io.ReadWriteCloser)
	if ok && response.StatusCode == http.StatusSwitchingProtocols {
		return r.tunnel(response, owner)
	}
	r.beginOwnerRead() // the header counts as progress
	r.writeHeader(response)
	if err := r.copyBody(response); err != nil {
		r.w.abort(r.in)
	}

	for name, values := range response.Trailer {
		r.w.Header().Del(name) // a header of that name would be repeated
		r.w.Header()[http.TrailerPrefix+name] = values
	}
	return nil
}

func (r *relay) writeHeader(response *http.Response) {
	h := r.w.Header()
	if r.caller == nil {
		// Drop what outer middleware has set here. It has also run on the owner, whose handler may have
		// removed its headers.
		maps.DeleteFunc(h, func(name string, _ []string) bool {
			return name != "Connection" && name != "Content-Encoding"
		})
		// A nil value keeps net/http from adding its default.
		h["Content-Type"] = nil
		h["Date"] = nil
	}

	response.Header.Del("Connection")
	maps.Copy(h, response.Header)
	if r.encoded {
		h.Del("Content-Length")
	}

	for name := range response.Trailer {
		h.Add("Trailer", name)
	}
	uploading := r.in.ProtoMajor == 1 && r.body.Source != nil && !r.body.Complete()
	if uploading {
		_ = r.w.controller().EnableFullDuplex() // or the server would discard part of the upload
		h.Set("Connection", "close")            // the owner may never read the rest
	}
	r.w.WriteHeader(response.StatusCode)
}

// copyBody flushes whatever arrives, because the owner may have flushed it.
func (r *relay) copyBody(response *http.Response) error {
	size := int64(copyBufferBytes)
	if response.ContentLength >= 0 {
		size = min(size, response.ContentLength+1)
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

// readFirst reads the first part of the body. It flushes the header meanwhile, unless a body of known
// length follows within headerDelay.
func (r *relay) readFirst(response *http.Response, p []byte) (int, error) {
	if response.ContentLength < 0 {
		r.w.Flush()
	}
	if response.ContentLength <= 0 {
		return response.Body.Read(p)
	}

	flushed := make(chan struct{})
	timer := time.AfterFunc(headerDelay, func() {
		defer close(flushed)
		r.w.Flush()
	})
	n, err := response.Body.Read(p)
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

	copying.Go(func() {
		_, err := io.Copy(owner, buffer.Reader)
		if err == nil {
			err = httponce.CloseWrite(owner)
		}
		if err != nil {
			_ = client.Close()
		}
	})

	copying.Go(func() {
		defer client.Close()
		fmt.Fprintf(buffer, "HTTP/1.1 %s\r\n", response.Status)
		_ = response.Header.Write(buffer) // Flush reports errors
		fmt.Fprint(buffer, "\r\n")
		if err := buffer.Flush(); err == nil {
			_, _ = io.Copy(client, owner)
		}
	})
	<-r.w.hijacked.closed
	return nil
}
