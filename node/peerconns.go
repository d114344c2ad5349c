package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
)

// peerConns has a gRPC connection to each other node, over the peer port. The API servers use them to forward
// requests to the leader, and to ask members for their status.
type peerConns struct {
	dial func(ctx context.Context, id string, purpose peer.Purpose) (net.Conn, error)

	mu     sync.Mutex
	conns  map[string]*callstream.Conn
	closed bool
}

func newPeerConns() *peerConns {
	return &peerConns{conns: map[string]*callstream.Conn{}}
}

// Conn returns the connection to node id, creating it on first use.
func (p *peerConns) Conn(id string) (grpc.ClientConnInterface, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errors.New("this node is stopping")
	}
	if conn, ok := p.conns[id]; ok {
		return conn, nil
	}

	options := append(callstream.DialOptions(),
		// The peer port handles TLS for all connections between nodes.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, id string) (net.Conn, error) {
			return p.dial(ctx, id, peer.PurposeCall)
		}),
		// Detect a dead connection within 15 s. TCP alone takes minutes, during which forwarded
		// requests would hang.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                10 * time.Second,
			Timeout:             5 * time.Second,
			PermitWithoutStream: true,
		}),
		// Reconnect quickly to a restarted node. ClientConn.ResetConnectBackoff would be faster,
		// but has a data race.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   300 * time.Millisecond,
			},
			MinConnectTimeout: 10 * time.Second, // the handshakes take four round trips
		}),
	)
	// With the passthrough scheme, gRPC hands the node's ID to the dialer above, instead of resolving it as a host
	// name.
	grpcConn, err := grpc.NewClient("passthrough:///"+id, options...)
	if err != nil {
		return nil, fmt.Errorf("connect to node %q: %w", id, err)
	}
	conn := callstream.Over(grpcConn) // sends many calls over one stream, which is cheaper
	p.conns[id] = conn
	return conn, nil
}

func (p *peerConns) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var err error
	for _, conn := range p.conns {
		err = errors.Join(err, conn.Close())
	}
	return err
}
