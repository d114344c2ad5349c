package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"
)

// A response without a length or chunks is "unframed": it ends when the server closes the connection. A crash does the
// same, so the proxy ends such a response only if the server has outlived it. That cannot reveal the failure of a single
// handler or worker.

// survivalTimeout is how long each step of that check waits for a busy server. The kernel closes all sockets of a dead
// process much sooner.
const survivalTimeout = 100 * time.Millisecond

func isUnframed(r *http.Response) bool {
	hasBody := r.Body != http.NoBody && r.StatusCode != http.StatusSwitchingProtocols
	return hasBody && r.ProtoMajor == 1 && r.ContentLength < 0 && len(r.TransferEncoding) == 0
}

// checkSurvival returns an error if the server at address has died.
//
// An open port proves nothing, because a dying process may close that last. So this waits for the server to close a
// connection that has no request. Unlike a health check, that runs no handler.
func (u *upstream) checkSurvival(ctx context.Context, address string) error {
	conn, err := u.dialBriefly(ctx, address)
	if err == nil && isReset(conn) {
		// The port has closed, or the server treats empty connections that way.
		conn, err = u.dialBriefly(ctx, address)
		if err == nil {
			_ = conn.Close()
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err == nil || isInconclusive(err) {
		return nil
	}
	return fmt.Errorf("the application was gone at the end of a response without a length: %w", err)
}

func (u *upstream) dialBriefly(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, survivalTimeout)
	defer cancel()
	return u.dial(ctx, "tcp", address)
}

// isInconclusive reports whether a dial has failed because the server's queue is full, or the proxy lacks a socket.
func isInconclusive(err error) bool {
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return true
	}
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// isReset ends conn without a request, and reports whether the other side aborts it. It closes conn.
func isReset(conn net.Conn) bool {
	defer conn.Close()
	raw := conn
	if wrapped, ok := conn.(*upstreamConn); ok {
		raw = wrapped.Conn
	}
	if half, ok := raw.(interface{ CloseWrite() error }); ok && half.CloseWrite() != nil {
		return true
	}
	_ = raw.SetReadDeadline(time.Now().Add(survivalTimeout))
	_, err := raw.Read(make([]byte, 1))
	return err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded)
}
