package peer

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestAReceiverClosesOnlyStalledRequests(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		sender, accepted := net.Pipe()
		go func() {
			for _, length := range []int{3, 1} { // a slow request, and one that stalls
				time.Sleep(time.Hour) // idle in the pool
				for range length {
					time.Sleep(stallTimeout - time.Millisecond)
					_, _ = sender.Write([]byte{0})
				}
				_, _ = sender.Read([]byte{0})
			}
		}()
		conn, request := &receiverConn{Conn: accepted}, make([]byte, 3)
		if _, err := io.ReadFull(conn, request); err != nil {
			t.Fatal(err)
		}
		_, _ = conn.Write([]byte{0})
		if n, err := io.ReadFull(conn, request); n != 1 || err == nil {
			t.Errorf("read %d bytes: %v", n, err)
		}
	})
}

func TestASenderClosesOnlyStalledRequests(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		dialed, receiver := net.Pipe()
		go func() {
			for range 3 {
				time.Sleep(16 * time.Second) // a third of a full send buffer drains at 85 KiB/s
				_, _ = io.CopyN(io.Discard, receiver, progressBytes)
			}
		}()
		if n, err := (senderConn{dialed}).Write(make([]byte, 4*progressBytes)); n != 3*progressBytes || err == nil {
			t.Errorf("wrote %d bytes: %v", n, err)
		}
	})
}
