package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/leasenode/leasenode/lease"
)

// AdvanceClock moves the cluster clock of nodes with a [Deps.TestClock]: see
// [raftnet.Node.AdvanceClock].
func (n *Node) AdvanceClock(ctx context.Context, to lease.Instant) error {
	r := n.raft.Load()
	if r == nil {
		return fmt.Errorf("node %q is starting: %w", n.cfg.ID, lease.ErrUnavailable)
	}
	return r.AdvanceClock(ctx, to)
}

// openTestClock keeps the test clock out of production: it requires loopback addresses for the node
// and its peers, and logs a warning.
func (n *Node) openTestClock(context.Context) error {
	if !n.deps.TestClock {
		return nil
	}
	errs := []error{
		loopbackOnly("peer-addr", n.cfg.PeerAddr), loopbackOnly("api-addr", n.cfg.APIAddr),
		loopbackOnly("peer-listen", n.cfg.PeerListen), loopbackOnly("api-listen", n.cfg.APIListen),
	}
	for _, p := range n.cfg.Cluster {
		errs = append(errs, loopbackOnly("cluster", p.Addr))
	}
	for _, p := range n.cfg.Dial {
		errs = append(errs, loopbackOnly("dial", p.Addr))
	}
	for _, addr := range n.cfg.Join {
		errs = append(errs, loopbackOnly("join", addr))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	n.deps.Logger.Warn("this node has a test clock: " +
		"the cluster clock advances only manually, and leases provide no mutual exclusion")
	return nil
}

// loopbackOnly returns an error unless addr is empty or a loopback address.
func loopbackOnly(flag, addr string) error {
	if addr == "" {
		return nil
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	if ip, err := netip.ParseAddr(host); err != nil || !ip.IsLoopback() {
		return fmt.Errorf("%s: is %q, but a test clock requires a loopback address such as 127.0.0.1", flag, addr)
	}
	return nil
}
