package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"
)

// A response without a length or chunks is "unframed": it ends when the server closes the connection. A crash does the
// same, so the proxy ends such a response only if the server has outlived it. That cannot reveal the failure of a single
// handler or worker.

const (
	// survivalTimeout limits each dial of that check, and all its reads together. The kernel closes all sockets of a
	// dead process much sooner.
	survivalTimeout = 100 * time.Millisecond
	// survivalAttempts is how often a step must time out. Once, that may be because the proxy itself has stalled.
	survivalAttempts = 2
)

func isUnframed(r *http.Response) bool {
	hasBody := r.Body != http.NoBody && r.StatusCode != http.StatusSwitchingProtocols
	return hasBody && r.ProtoMajor == 1 && r.ContentLength < 0 && len(r.TransferEncoding) == 0
}

// checkSurvival returns an error if the server at address has died.
//
// An open port proves nothing, because a dying process may close that last. So this waits for the server to close a
// connection that has no request. Unlike a health check, that runs no handler.
func (u *upstream) checkSurvival(ctx context.Context, address string) error {
	reset, err := u.sendEmpty(ctx, address)
	if reset {
		// The port has closed, or the server treats empty connections that way.
		var conn net.Conn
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

func (u *upstream) dialBriefly(ctx context.Context, address string) (conn net.Conn, err error) {
	for range survivalAttempts {
		attempt, cancel := context.WithTimeout(ctx, survivalTimeout)
		conn, err = u.dial(attempt, "tcp", address)
		cancel()
		if !isTimeout(err) {
			break
		}
	}
	return conn, err
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// isInconclusive reports whether a dial has failed because the server's queue is full, or the proxy lacks a socket.
func isInconclusive(err error) bool {
	return isTimeout(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// sendEmpty ends a new connection without a request, and reports whether the server aborts it. The error is the dial's.
func (u *upstream) sendEmpty(ctx context.Context, address string) (reset bool, err error) {
	conn, err := u.dialBriefly(context.WithValue(ctx, sourcePortKey{}, u.checkPorts.take()), address)
	if err != nil {
		return false, err
	}
	if wrapped, ok := conn.(*upstreamConn); ok {
		conn = wrapped.Conn
	}
	end := awaitClose(conn)
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(resetOnClose) // frees the port, unless the server has closed too
		defer u.checkPorts.put(tcp.LocalAddr().(*net.TCPAddr).Port)
	}
	_ = conn.Close()
	return end != nil && !errors.Is(end, io.EOF) && !isTimeout(end), nil
}

// awaitClose shuts down the sending side of conn, and returns the error of the next read.
func awaitClose(conn net.Conn) (err error) {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		if err := half.CloseWrite(); err != nil {
			return err
		}
	}
	for range survivalAttempts {
		_ = conn.SetReadDeadline(time.Now().Add(survivalTimeout / survivalAttempts))
		_, err = conn.Read(make([]byte, 1))
		if !isTimeout(err) {
			break
		}
	}
	return err
}

// sparePorts has the local ports of finished checks, so no more than were ever in progress at once. The zero value is
// ready, and safe for concurrent use.
//
// A check closes its connection first, which leaves the port in TIME_WAIT for a minute. Outside loopback, 470 checks a
// second would use up all ports. Linux lets a socket take over from one in that state, but only if it asks for the port.
type sparePorts struct {
	mu    sync.Mutex
	ports []int
}

// take returns a port, or 0 if there is none.
func (s *sparePorts) take() (port int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.ports) > 0 {
		port, s.ports = s.ports[0], s.ports[1:]
	}
	return port
}

func (s *sparePorts) put(port int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ports = append(s.ports, port)
}

// sourcePortKey is the context key of the local port that [Dial] prefers, which is 0 for any.
type sourcePortKey struct{}

// Dial is [net.Dialer.DialContext]. If ctx has a [sourcePortKey], a later dial can ask for the connection's port.
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if preferred, ok := ctx.Value(sourcePortKey{}).(int); ok {
		// It binds even port 0. A port that connect chooses can be shared with other sockets, which prevent its reuse.
		for _, port := range slices.Compact([]int{preferred, 0}) {
			bound := net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Control: allowPortReuse}
			if conn, err := bound.DialContext(ctx, network, address); err == nil {
				return conn, nil
			}
		}
		// The binding may be at fault, which must not be held against the server.
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}
