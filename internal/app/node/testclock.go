package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/leasenode/leasenode/lease"
)

// AdvanceClock moves the cluster clock of nodes with a [Parts.TestClock]: see
// [raftnet.Node.AdvanceClock].
func (n *Node) AdvanceClock(ctx context.Context, to lease.Instant) error {
	return n.raft.Load().AdvanceClock(ctx, to)
}

// openTestClock refuses a test clock for a node that others could rely on: all its addresses, and
// those of its peers, have to be of this machine only. It logs that there is one.
func (n *Node) openTestClock(context.Context) error {
	if !n.parts.TestClock {
		return nil
	}
	faults := []error{
		loopbackOnly("peer-addr", n.cfg.PeerAddr), loopbackOnly("api-addr", n.cfg.APIAddr), loopbackOnly("web-addr", n.cfg.WebAddr),
		loopbackOnly("peer-listen", n.cfg.PeerListen), loopbackOnly("api-listen", n.cfg.APIListen),
	}
	for _, p := range n.cfg.Cluster {
		faults = append(faults, loopbackOnly("cluster", p.Addr))
	}
	for _, p := range n.cfg.Dial {
		faults = append(faults, loopbackOnly("dial", p.Addr))
	}
	for _, addr := range n.cfg.Join {
		faults = append(faults, loopbackOnly("join", addr))
	}
	if err := errors.Join(faults...); err != nil {
		return err
	}
	n.parts.Logger.Warn("this node has a test clock: the cluster clock stands still until it is moved, and leases protect nothing")
	return nil
}

// loopbackOnly returns an error if an address can be reached from another machine. An empty one
// is not used.
func loopbackOnly(flag, addr string) error {
	if addr == "" {
		return nil
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	if ip, err := netip.ParseAddr(host); err != nil || !ip.IsLoopback() {
		return fmt.Errorf("%s: is %q, and a node with a test clock can only use addresses of the loopback interface, such as 127.0.0.1", flag, addr)
	}
	return nil
}
