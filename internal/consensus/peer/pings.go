package peer

import (
	"context"
	"net"
	"time"
)

// Pings provides the connections of the failure detector.
type Pings struct {
	net.Listener
	port *Port
}

// Pings returns the listener and the dialer for [PurposePing].
func (p *Port) Pings() Pings { return Pings{p.Listener(PurposePing), p} }

// Receiving reports whether a large raft request to this node has made progress within that time.
func (p Pings) Receiving(within time.Duration) bool {
	at := p.port.longTransferAt.Load()
	return at != nil && time.Since(*at) < within
}

// Dial connects to the member with that raft ID.
func (p Pings) Dial(ctx context.Context, id string) (net.Conn, error) {
	return p.port.Dial(ctx, id, PurposePing)
}
