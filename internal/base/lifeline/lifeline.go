// Package lifeline lets a supervisor prove that certain processes have exited.
//
// "leasenode supervise" releases the leases of a replica that has exited, so that nobody has to wait for them
// to expire. It recognizes those leases by a random token that it has given to the replica. Releasing them is
// safe only if no process with that token is still running.
//
// If the token were in an environment variable, any child could inherit it unnoticed, and outlive the
// supervised command. So the environment has only the address of a Unix socket. A process gets the token by
// connecting, and never closes that connection. The kernel does, when the process exits.
package lifeline

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	tokenBytes = 26 // the length of a result of rand.Text
	// connectTimeout limits the wait for a supervisor that is paused.
	connectTimeout = 5 * time.Second
)

// Supervisor gives its token to each process that connects.
type Supervisor struct {
	// Address is the argument of [Connect], and Token its result.
	Address, Token string

	listener            net.Listener
	accepting, watching sync.WaitGroup  // for acceptLoop, and for the calls of watch
	watched             context.Context // ends when Close gives up waiting
	stopWatching        context.CancelFunc
	running             atomic.Int64 // processes that may have the token, and are not known to have exited
}

// Listen returns a supervisor with a new token. The caller must call Close.
func Listen() (*Supervisor, error) {
	name := "leasenode-" + rand.Text()
	s := &Supervisor{Address: filepath.Join(os.TempDir(), name), Token: rand.Text()[:tokenBytes]}
	if runtime.GOOS == "linux" {
		s.Address = "@" + name // an abstract socket needs no writable directory
	}
	listener, err := net.Listen("unix", s.Address)
	if err != nil {
		return nil, err
	}
	s.listener = listener
	s.watched, s.stopWatching = context.WithCancel(context.Background())
	s.accepting.Go(s.acceptLoop)
	return s, nil
}

func (s *Supervisor) acceptLoop() {
	defer s.listener.Close()
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return
		}
		s.running.Add(1)
		s.watching.Go(func() { s.watch(conn) })
	}
}

// watch sends the token to a process, and waits until its exit closes the connection.
func (s *Supervisor) watch(conn net.Conn) {
	defer conn.Close()
	unbind := context.AfterFunc(s.watched, func() { _ = conn.Close() })
	defer unbind()
	_, _ = io.WriteString(conn, s.Token)
	// The process sends nothing, so Read returns when either side closes the connection. Only a close by the
	// other side proves an exit.
	_, err := conn.Read(make([]byte, 1))
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		s.running.Add(-1)
	}
}

// Close gives the token to no further process. It reports whether all that have it exit within the timeout.
func (s *Supervisor) Close(timeout time.Duration) (exited bool) {
	_ = s.listener.Close()
	s.accepting.Wait()
	timer := time.AfterFunc(timeout, s.stopWatching)
	defer timer.Stop()
	s.watching.Wait()
	return s.running.Load() == 0
}

// Connect returns the token of the supervisor at an address. Each success uses a file descriptor until the process exits.
func Connect(address string) (token string, err error) {
	conn, err := net.DialTimeout("unix", address, connectTimeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetReadDeadline(time.Now().Add(connectTimeout))
	text := make([]byte, tokenBytes)
	if _, err := io.ReadFull(conn, text); err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}

	// keepOpen duplicates the file descriptor, so the connection survives the deferred Close.
	if err := keepOpen(conn.(*net.UnixConn)); err != nil {
		return "", err
	}
	return string(text), nil
}
