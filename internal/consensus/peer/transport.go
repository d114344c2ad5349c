package peer

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// NewTransport returns raft's transport over port. It dials nodes by ID, so their addresses are
// resolved again each time. Closing the transport closes the port's raft connections.
func NewTransport(port *Port, logger hclog.Logger) *Transport {
	return &Transport{raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: idAddresses{},
		Stream:                &streamLayer{Listener: port.Listener(PurposeRaft), port: port},
		MaxPool:               3,
		Timeout:               port.cfg.Timeout,
		// Pipelining can permanently stop replication to a lagging follower (RW02).
		MaxRPCsInFlight: 1,
		Logger:          logger,
	})}
}

// Transport is raft's network transport, except that Close also closes the pooled connections
// (RW29).
type Transport struct{ *raft.NetworkTransport }

func (t *Transport) Close() error {
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	return err
}

// idAddresses makes raft dial by ID: stream resolves it.
type idAddresses struct{}

func (idAddresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

type streamLayer struct {
	net.Listener
	port *Port
}

func (s *streamLayer) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.port.ctx, timeout)
	defer cancel()
	conn, err := s.port.Dial(ctx, string(id), PurposeRaft)
	if err != nil {
		return nil, err
	}
	return senderConn{conn}, nil
}

func (s *streamLayer) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &receiverConn{Conn: conn}, nil
}
