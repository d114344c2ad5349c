package peer

import (
	"context"
	"net"
)

// Pings provides the connections of the failure detector.
type Pings struct {
	net.Listener
	port *Port
}

// Pings returns the listener and the dialer for [PurposePing].
func (p *Port) Pings() Pings { return Pings{p.Listener(PurposePing), p} }

// Dial connects to the member with that raft ID.
func (p Pings) Dial(ctx context.Context, id string) (net.Conn, error) {
	return p.port.Dial(ctx, id, PurposePing)
}
