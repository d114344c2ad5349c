package sim

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

const hostA, hostB host = 0, 1

// connPair is a network with one connection, which hostA has dialed to hostB. a and b are their ends of it.
type connPair struct {
	*network
	t    *testing.T
	a, b net.Conn
}

const (
	serverAddr = "b:1"
	// deliveryTimeout exceeds the latency of a healthy link.
	deliveryTimeout = 2 * maxLatency
)

// withConnPair calls act with a new connPair, in simulated time. There, w.set(route{from, to}, state) sets the faults
// of one direction, and an empty state heals them. w.down(host) acts like a crash of that host.
func withConnPair(t *testing.T, act func(w *connPair)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &connPair{network: newNetwork(1), t: t}
		ln, err := w.listen(hostB, serverAddr)
		require.NoError(t, err)
		w.a, err = w.dial(t.Context(), hostA, hostB, serverAddr)
		require.NoError(t, err)
		w.b, err = ln.Accept()
		require.NoError(t, err)
		act(w)
		assert.NoError(t, errors.Join(w.a.Close(), w.b.Close()))
		_ = ln.Close() // already closed if the host is down
		w.close()
	})
}

func (w *connPair) send(c net.Conn, text string) {
	w.t.Helper()
	if _, err := c.Write([]byte(text)); err != nil {
		w.t.Errorf("write: %v", err)
	}
}

// receive reads once, with a timeout.
func (w *connPair) receive(c net.Conn, length time.Duration) (string, error) {
	_ = c.SetReadDeadline(time.Now().Add(length))
	defer func() { _ = c.SetReadDeadline(time.Time{}) }()
	b := make([]byte, 100)
	n, err := c.Read(b)
	return string(b[:n]), err
}

func (w *connPair) expect(c net.Conn, text string) {
	w.t.Helper()
	if got, err := w.receive(c, deliveryTimeout); got != text || err != nil {
		w.t.Errorf("receive() = %q, %v, want %q", got, err, text)
	}
}

func (w *connPair) expectNothing(c net.Conn) {
	w.t.Helper()
	if got, err := w.receive(c, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
		w.t.Errorf("receive() = %q, %v, want a timeout", got, err)
	}
}

// As with TCP, data that is sent during a cut is not lost, but arrives when the link heals.
func TestNetworkCutBlocksOneDirection(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.set(route{hostA, hostB}, faults.LinkState{Cut: true})
		w.send(w.a, "1")
		w.send(w.a, "2")
		w.send(w.b, "back")
		w.expect(w.a, "back")
		w.expectNothing(w.b)
		if _, err := w.dial(shortContext(t), hostA, hostB, serverAddr); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("dial() over a cut link = %v, want DeadlineExceeded", err)
		}
		w.set(route{hostA, hostB}, faults.LinkState{})
		w.expect(w.b, "12")
	})
}

// shortContext returns a context that ends in a second.
func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

func TestNetworkDelayAndBandwidth(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.set(route{hostA, hostB}, faults.LinkState{Delay: 100 * time.Millisecond})
		began := time.Now()
		w.send(w.a, "x")
		if _, err := w.receive(w.b, time.Second); err != nil || time.Since(began) < 100*time.Millisecond {
			t.Errorf("receive() took %v: %v, want at least 100ms", time.Since(began), err)
		}
		// The first byte arrives at once, and each of the other nine takes 100 ms.
		w.set(route{hostA, hostB}, faults.LinkState{BytesPerSecond: 10})
		began = time.Now()
		w.send(w.a, "0123456789")
		w.expect(w.b, "0")
		if _, err := io.ReadFull(w.b, make([]byte, 9)); err != nil || time.Since(began) < 900*time.Millisecond {
			t.Errorf("reading 9 more bytes took %v: %v, want at least 900ms", time.Since(began), err)
		}
	})
}

// "345" exceeds the limit of 2 bytes. "6" would fit, but must wait behind it until the link heals.
func TestMTUBlocksConnectionAtFirstLargeMessage(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		w.set(route{hostA, hostB}, faults.LinkState{MTU: 2})
		for _, message := range []string{"12", "345", "6"} {
			w.send(w.a, message)
		}
		w.expect(w.b, "12")
		w.expectNothing(w.b)
		w.set(route{hostA, hostB}, faults.LinkState{})
		w.expect(w.b, "3456")
	})
}

func TestNetworkDialWithoutListener(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		if _, err := w.dial(t.Context(), hostA, hostB, "b:2"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial() = %v, want ECONNREFUSED", err)
		}
	})
}

func TestNetworkResets(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.set(route{hostB, hostA}, faults.LinkState{ResetEvery: 10 * time.Millisecond})
		time.Sleep(11 * time.Millisecond)
		for _, c := range []net.Conn{w.a, w.b} {
			if _, err := w.receive(c, deliveryTimeout); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("receive() = %v, want ECONNRESET", err)
			}
		}
	})
}

// A half-open link accepts connections and writes, but delivers nothing. The affected connections stay silent even
// after the link heals, including one that was dialed during the fault.
func TestNetworkHalfOpenConnectionNeverRecovers(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.set(route{hostA, hostB}, faults.LinkState{HalfOpen: true})
		w.send(w.a, "lost")
		late, err := w.dial(t.Context(), hostA, hostB, serverAddr)
		require.NoError(t, err)
		defer late.Close()
		w.set(route{hostA, hostB}, faults.LinkState{})
		w.send(w.a, "lost too")
		w.expectNothing(w.b)
		w.expectNothing(late)
	})
}

func TestNetworkHostDown(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.send(w.a, "last")
		w.down(hostA)
		if _, err := w.a.Write([]byte("zombie")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Write() on a dead host = %v, want ErrClosed", err)
		}
		w.expect(w.b, "last")
		if _, err := w.receive(w.b, deliveryTimeout); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("receive() from a dead host = %v, want ECONNRESET", err)
		}
		w.down(hostB)
		if _, err := w.dial(t.Context(), hostA, hostB, serverAddr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial() to a dead host = %v, want ECONNREFUSED", err)
		}
	})
}

// EOF arrives after the pending data. Until then, the peer's writes succeed.
func TestNetworkClose(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		t := w.t
		w.send(w.a, "bye")
		_ = w.a.Close()
		w.send(w.b, "into the void")
		w.expect(w.b, "bye")
		if _, err := w.receive(w.b, deliveryTimeout); !errors.Is(err, io.EOF) {
			t.Errorf("receive() = %v, want EOF", err)
		}
	})
}

// If two closes of a counted as closing both ends, the network would forget the connection, and b would not notice that
// its own host dies. The cut keeps the EOF from reaching b first.
func TestNetworkDoubleClose(t *testing.T) {
	withConnPair(t, func(w *connPair) {
		w.set(route{hostA, hostB}, faults.LinkState{Cut: true})
		_, _ = w.a.Close(), w.a.Close()
		w.down(hostB)
		if _, err := w.receive(w.b, deliveryTimeout); !errors.Is(err, net.ErrClosed) {
			w.t.Errorf("receive() on a dead host = %v, want ErrClosed", err)
		}
	})
}
