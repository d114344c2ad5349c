package peer

import (
	"bufio"
	"context"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// NewTransport returns raft's transport over port. It dials nodes by ID, so their addresses are
// resolved again each time. Closing the transport closes the port's raft connections.
func NewTransport(port *Port, logger hclog.Logger) *Transport {
	stream := &streamLayer{Listener: port.Listener(PurposeRaft), port: port}
	stream.ctx, stream.cancel = context.WithCancel(port.ctx)
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: idAddresses{},
		Stream:                stream,
		MaxPool:               3,
		Timeout:               0, // no fixed deadlines: stall.go detects a lack of progress instead
		// Pipelining can permanently stop replication to a lagging follower (RW02).
		MaxRPCsInFlight: 1,
		Logger:          logger,
	})
	return &Transport{NetworkTransport: network, stream: stream}
}

// Transport is raft's network transport, except that requests time out only for lack of progress,
// and can be canceled.
type Transport struct {
	*raft.NetworkTransport
	stream *streamLayer
}

// SetTermFunc sets the source of the current term. It must be called before the first request.
//
// During a request, the peer sends periodic signs of life, called keepalives. At each one, the request is
// canceled if the term has changed, or if term returns 0, which means that the node is stopping.
func (t *Transport) SetTermFunc(term func() uint64) { t.stream.term = term }

// CancelRequests makes all outgoing requests fail, including later ones and those to a silent peer,
// which sends no keepalive.
func (t *Transport) CancelRequests() { t.stream.cancel() }

// Close also closes the pooled connections (RW29).
func (t *Transport) Close() error {
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	return err
}

// idAddresses makes raft use a node's raft ID as its address. The port looks up the real address at each dial.
type idAddresses struct{}

func (idAddresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

// streamLayer gives raft's transport its connections, which it wraps as described in stall.go.
type streamLayer struct {
	net.Listener
	port *Port
	term func() uint64
	// ctx is the lifetime of the outgoing connections.
	ctx    context.Context
	cancel context.CancelFunc
}

func (s *streamLayer) Dial(id raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, s.port.cfg.Timeout)
	defer cancel()
	conn, err := s.port.dialWatched(ctx, string(id), PurposeRaft)
	if err != nil {
		return nil, err
	}
	bound := boundConn{Conn: conn, unbind: context.AfterFunc(s.ctx, conn.interrupt)}
	return &senderConn{
		Conn:        bound,
		reader:      bufio.NewReader(conn),
		timeout:     s.port.cfg.Timeout,
		currentTerm: s.term,
		reportAge:   conn.activity.setRequestAge,
	}, nil
}

func (s *streamLayer) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &receiverConn{Conn: conn, timeout: s.port.cfg.Timeout, longTransferAt: &s.port.longTransferAt}, nil
}

// boundConn is a connection that is interrupted when the stream layer's context ends. unbind cancels that
// arrangement, so that the context does not retain closed connections.
type boundConn struct {
	net.Conn
	unbind func() bool
}

func (c boundConn) Close() error {
	c.unbind()
	return c.Conn.Close()
}
