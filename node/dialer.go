package node

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// lookupTimeout is how long a dial waits for DNS before it tries the last address that worked.
	lookupTimeout = 100 * time.Millisecond
	// fallbackTimeout limits that attempt, to leave time for a slow lookup.
	fallbackTimeout = time.Second
)

// peerDialer dials peers, and falls back to the last address that worked while DNS is down. The
// peer handshake verifies which node is there. It is safe for concurrent use.
type peerDialer struct {
	lookup   func(ctx context.Context, host string) ([]string, error)
	connect  func(ctx context.Context, network, addr string) (net.Conn, error)
	last     sync.Map      // from name:port to IP:port
	fellBack chan struct{} // wakes recheckLoop
}

func newPeerDialer() *peerDialer {
	return &peerDialer{
		lookup:   net.DefaultResolver.LookupHost,
		connect:  new(net.Dialer).DialContext,
		fellBack: make(chan struct{}, 1),
	}
}

func (d *peerDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	if last, known := d.last.Load(addr); known && !d.resolverResponds(ctx, addr) {
		wakeup.Signal(d.fellBack)
		ctx, cancel := context.WithTimeout(ctx, fallbackTimeout)
		defer cancel()
		if conn, err := d.connect(ctx, "tcp", last.(string)); err == nil {
			return conn, nil
		}
	}
	conn, err := d.connect(ctx, "tcp", addr)
	if err == nil && conn.RemoteAddr().String() != addr {
		d.last.Store(addr, conn.RemoteAddr().String())
	}
	return conn, err
}

// resolverResponds reports whether DNS promptly resolves addr, or says that it does not exist.
func (d *peerDialer) resolverResponds(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(addr) // valid, since it was dialed before
	_, err := d.lookup(ctx, host)
	failure, ok := errors.AsType[*net.DNSError](err)
	return err == nil || (ok && failure.IsNotFound)
}

// recheckLoop waits for DNS after a dial has not, and forgets the addresses that are no longer listed. Otherwise, if
// DNS is always slow and another node has taken over a peer's IP address, every dial would reach the wrong node.
func (d *peerDialer) recheckLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.fellBack:
		}
		for addr, last := range d.last.Range {
			host, _, _ := net.SplitHostPort(addr.(string))
			lastIP, _, _ := net.SplitHostPort(last.(string))
			if ips, err := d.lookup(ctx, host); err == nil && !slices.Contains(ips, lastIP) {
				d.last.CompareAndDelete(addr, last)
			}
		}
	}
}
