package peer

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A fixed timeout cannot tell a large raft request on a slow link from a dead peer. So while a request arrives or is
// being handled, its receiver sends keepalive bytes, and the sender waits for as long as those keep coming. The sender
// gives up early if the term in which it sent the request ends.
//
// c.sender.Conn and c.receiver.Conn are the raw ends of the connection, which bypass that logic.

const requestBytes = 100

// raftConns are both ends of a connection in term 1.
type raftConns struct {
	sender   *senderConn
	receiver *receiverConn
	term     atomic.Uint64
	wg       sync.WaitGroup
}

func withRaftConns(t *testing.T, test func(*testing.T, *raftConns)) {
	synctest.Test(t, func(t *testing.T) {
		dialed, accepted := net.Pipe()
		c := &raftConns{}
		c.receiver = &receiverConn{
			Conn:           accepted,
			timeout:        DefaultTimeout,
			longTransferAt: new(atomic.Pointer[time.Time]),
		}
		c.sender = &senderConn{
			Conn:        dialed,
			reader:      bufio.NewReader(dialed),
			timeout:     DefaultTimeout,
			currentTerm: c.term.Load,
			reportAge:   func(time.Duration) {},
		}
		c.term.Store(1)
		test(t, c)
		_ = c.sender.Close()
		_ = c.receiver.Close()
		c.wg.Wait()
	})
}

// serveSlowly reads a request at one byte per second, and responds a minute later.
func (c *raftConns) serveSlowly() {
	for range requestBytes {
		if _, err := c.receiver.Read([]byte{0}); err != nil {
			return
		}
		time.Sleep(time.Second)
	}
	time.Sleep(time.Minute)
	_, _ = c.receiver.Write([]byte{1, keepalive}) // inside a response, that byte is ordinary data
}

// call sends a request, and reads its response.
func (c *raftConns) call() (response [2]byte, err error) {
	_, err = c.sender.Write(make([]byte, requestBytes))
	if err == nil {
		_, err = io.ReadFull(c.sender, response[:])
	}
	return response, err
}

// Two requests take 160 s each, far longer than the timeout. Before each, the connection is idle for an hour and the
// term changes, neither of which may affect it.
func TestRequestWithProgressNeverTimesOut(t *testing.T) {
	withRaftConns(t, func(t *testing.T, c *raftConns) {
		for range 2 {
			c.wg.Go(c.serveSlowly)
			time.Sleep(time.Hour) // idle in the pool
			c.term.Add(1)
			if got, err := c.call(); err != nil || got != [2]byte{1, keepalive} {
				t.Errorf("call() = %v, %v, want [1 0]", got, err)
			}
		}
	})
}

func TestRequestWithoutProgressTimesOut(t *testing.T) {
	for name, stall := range map[string]func(*raftConns) error{
		"receiver does not read": func(c *raftConns) error {
			_, err := c.call()
			return err
		},
		"request is lost": func(c *raftConns) error {
			c.wg.Go(func() { _, _ = io.Copy(io.Discard, c.receiver.Conn) })
			_, err := c.call()
			return err
		},
		"sender stops halfway": func(c *raftConns) error {
			c.wg.Go(func() { _, _ = c.sender.Conn.Write([]byte{0}) })
			_, err := io.ReadFull(c.receiver, make([]byte, 2))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRaftConns(t, func(t *testing.T, c *raftConns) {
				began := time.Now()
				if err := stall(c); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != DefaultTimeout {
					t.Errorf("stalled request = %v after %v, want a timeout after %v", err, time.Since(began), DefaultTimeout)
				}
			})
		})
	}
}

// The sender stops after one byte, while the receiver waits for more. The receiver must not go on sending keepalives
// for such a request.
func TestKeepalivesStopWithTheRequestData(t *testing.T) {
	withRaftConns(t, func(t *testing.T, c *raftConns) {
		c.wg.Go(func() { _, _ = io.ReadFull(c.receiver, make([]byte, 2)) })
		_, _ = c.sender.Conn.Write([]byte{0})
		if got, _ := io.ReadAll(c.sender.Conn); len(got) != 1 {
			t.Errorf("%d keepalives for one byte, want 1", len(got))
		}
	})
}

// The term ends while a slow request is still being written (at 10 s), or while it awaits its response (at 2 min).
func TestRequestIsCanceledWithItsTerm(t *testing.T) {
	for _, at := range []time.Duration{10 * time.Second, 2 * time.Minute} {
		for _, term := range []uint64{termStopping, 2} { // the node stops, or a new term begins
			withRaftConns(t, func(t *testing.T, c *raftConns) {
				c.wg.Go(c.serveSlowly)
				time.AfterFunc(at, func() { c.term.Store(term) })
				began := time.Now()
				if _, err := c.call(); !errors.Is(err, errRequestCanceled) || time.Since(began) > at+time.Second {
					t.Errorf("term %d at %v: call() = %v after %v, want a cancellation within 1s", term, at, err, time.Since(began))
				}
			})
		}
	}
}
