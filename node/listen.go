package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// This file has two steps of the startup: listen binds the three ports, and openPort starts the protocol between
// nodes on the peer port.

type listeners struct {
	peer, api, metrics net.Listener
	limiter            *connlimit.Limiter // limits the number of connections on all three
}

// listen opens all listeners before any state is written, so that a port conflict has no side
// effects.
func (n *Node) listen(context.Context) error {
	limiter, err := connlimit.New(connlimit.Config{
		Descriptors: n.deps.Descriptors,
		PerClient:   int(cmp.Or(n.cfg.ClientConnections, DefaultClientConnections)),
		ClientTLS:   n.cfg.TLS.Set(),
		PeerTLS:     n.cfg.PeerTLS.Set(),
		Logger:      n.deps.Logger,
		Registry:    n.deps.Registry,
	})
	if err != nil {
		return fmt.Errorf("register connection metrics: %w", err)
	}
	n.listeners.limiter = limiter
	// open stores a listener for addr in *ln. An empty addr means that the port is disabled.
	open := func(port connlimit.Port, addr string, ln *net.Listener) error {
		if addr == "" {
			return nil
		}
		opened, err := n.deps.Listen(addr)
		if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("%s-addr: %w: stop the process that uses the port, or choose another port", port, err)
		}
		if err != nil {
			return fmt.Errorf("%s-addr: %w", port, err)
		}
		*ln = limiter.Limit(port, opened)
		return nil
	}
	return errors.Join(
		open(connlimit.Peer, cmp.Or(n.cfg.PeerListen, n.cfg.PeerAddr), &n.listeners.peer),
		open(connlimit.API, cmp.Or(n.cfg.APIListen, n.cfg.APIAddr), &n.listeners.api),
		open(connlimit.Metrics, n.cfg.MetricsAddr, &n.listeners.metrics),
	)
}

// openPort loads the certificates and the identity file, which says which node and cluster the data directory
// belongs to. It then opens the peer port, through which all traffic between nodes passes.
func (n *Node) openPort(context.Context) error {
	if err := n.openCertificates(); err != nil {
		return err
	}
	identity, err := peer.OpenIdentity(n.cfg.DataDir, n.cfg.ID)
	if err != nil {
		return withRemedy(err)
	}
	n.identity = identity
	if n.deps.Dial == nil {
		dialer := newPeerDialer()
		n.deps.Dial = dialer.dial
		n.wg.Go(func() { dialer.recheckLoop(n.ctx) })
	}
	n.peers = newPeerConns()
	n.port = peer.OpenPort(peer.PortConfig{
		Identity:     identity,
		APIAddr:      n.cfg.APIAddr,
		PeerAddr:     n.cfg.PeerAddr,
		EntryVersion: n.advertisedVersion(),
		Security:     n.peerSecurity(),
		Listener:     n.listeners.peer,
		OnDialed:     n.listeners.limiter.ExpectMember, // tells the limiter which addresses are those of nodes
		TestClock:    n.deps.TestClock,
		Dial:         n.dialPeer,
		AddrOf:       dialAddrs(n.cfg.Dial),
		Expelled:     n.fail, // the node has to stop, for example because it was removed
		Timeout:      n.cfg.ElectionTimeout,
		Seeds:        n.seeds(),
		Applied:      n.appliedIndex,
		Logger:       n.deps.Logger.Named("port"),
	})
	n.peers.dial = n.port.DialMember
	return nil
}

// seeds returns the peer addresses from --cluster and --join, at which the node looks for members.
func (n *Node) seeds() []peer.Member {
	var seeds []peer.Member
	for _, p := range n.cfg.Cluster {
		seeds = append(seeds, peer.Member{ID: p.ID, Addr: p.Addr})
	}
	for _, addr := range n.cfg.Join {
		seeds = append(seeds, peer.Member{Addr: addr})
	}
	return seeds
}

// advertisedVersion returns the newest version of the log format that this node tells its peers it supports. The
// cluster writes only a version that all members support, so --hold-version keeps it from upgrading.
func (n *Node) advertisedVersion() uint64 {
	version := cmp.Or(n.deps.EntryVersion, fsm.EntryVersion)
	if n.cfg.HoldVersion > 0 {
		return min(version, n.cfg.HoldVersion)
	}
	return version
}

// dialAddrs returns a lookup function for the --dial overrides.
func dialAddrs(peers []Peer) func(id string) (string, bool) {
	addrs := map[string]string{}
	for _, p := range peers {
		addrs[p.ID] = p.Addr
	}
	return func(id string) (string, bool) {
		addr, ok := addrs[id]
		return addr, ok
	}
}
