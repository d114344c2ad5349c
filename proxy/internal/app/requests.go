package app

import (
	"context"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// Forward sends a client's request, which it changes to suit the protocol. ctx must end with the request. The gRPC calls
// of one lane share a connection. The error is that of [httponce.Transport.Send].
func (s *Server) Forward(ctx context.Context, lane string, r *http.Request, sentAt time.Duration) (*http.Response, error) {
	response, err := s.upstream.sendFor(ctx, lane, r)
	if err == nil {
		s.app.vitals.noteResponse()
		s.app.vitals.answeredSentAt.Store(int64(sentAt))
	}
	return response, err
}

// NoteResponse records that a part of a response's body has arrived.
func (s *Server) NoteResponse() { s.app.vitals.noteResponse() }

// CheckEnd returns an error if a response whose body has ended may have been cut by the server's death.
func (s *Server) CheckEnd(ctx context.Context, response *http.Response) error {
	if !isUnframed(response) {
		return nil
	}
	return s.upstream.checkSurvival(ctx, s.app.address)
}

// Notify sends a POST without a body, or the equivalent in gRPC, and returns the status of the complete response.
func (s *Server) Notify(ctx context.Context, path string, header http.Header) (int, error) {
	r := s.app.newRequest(http.MethodPost, path)
	if s.app.protocol() == speaksGRPC {
		r = s.app.grpcRequest(path)
	}
	maps.Copy(r.Header, header)
	return s.app.send(ctx, s.upstream, r)
}

// GetHomePage sends "GET /" until ctx ends, because many servers open their database only for a request. It does not
// cancel the request that has made the server do that.
func (s *Server) GetHomePage(ctx context.Context) {
	for ctx.Err() == nil {
		request, cancel := context.WithTimeout(s.alive, s.app.config.HangTimeout)
		_, _ = s.app.send(request, s.upstream, s.app.newRequest(http.MethodGet, "/"))
		cancel()
		wakeup.Sleep(ctx, core.TickInterval)
	}
}

// bodySupport is what a server's responses show about bodies without a length.
type bodySupport int32

const (
	streamsBodies bodySupport = iota
	needsLength
	// mayNeedLength is for a server that sends no Date, which is the only mark of uWSGI. A few that can stream omit
	// it too, but unlike uWSGI they pass the tests for the reuse of connections.
	mayNeedLength
)

// bodySupportOf judges a server by its response to a health check.
func bodySupportOf(response *http.Response) bodySupport {
	server := strings.ToLower(response.Header.Get("Server"))
	switch {
	case !response.ProtoAtLeast(1, 1): // it has no chunks; see RFC 9112, section 6.1
		return needsLength
	case strings.HasPrefix(server, "gunicorn"), strings.Contains(server, "wsgi"):
		return needsLength
	case response.Header["Date"] == nil:
		return mayNeedLength
	default:
		return streamsBodies
	}
}

// NeedsLength reports whether the server may lose a body without a length.
func (s *Server) NeedsLength() bool {
	support := bodySupport(s.app.bodySupport.Load())
	return support == needsLength || (support == mayNeedLength && !s.upstream.reuses.Load())
}
