package node

import (
	"net"
	"testing"
)

// listensAt is a listener of which only the address is asked for.
type listensAt struct {
	net.Listener
	addr net.TCPAddr
}

func (l listensAt) Addr() net.Addr { return &l.addr }

func TestAdvertisedWebAddr(t *testing.T) {
	for _, c := range []struct {
		ip   net.IP
		want string
	}{
		{net.IPv4zero, "n1.example.org:7401"},
		{net.IPv6unspecified, "n1.example.org:7401"},
		{net.IPv4(10, 0, 0, 9), "10.0.0.9:7401"},
	} {
		if got := advertisedWebAddr(listensAt{addr: net.TCPAddr{IP: c.ip, Port: 7401}}, "n1.example.org:7201"); got != c.want {
			t.Errorf("listening at %v: %q, want %q", c.ip, got, c.want)
		}
	}
	if got := advertisedWebAddr(nil, "n1.example.org:7201"); got != "" {
		t.Errorf("without the interface: %q", got)
	}
}
