package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

type listeners struct {
	peer, api, metrics net.Listener
	limiter            *connlimit.Limiter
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
	open := func(port connlimit.Port, addr string, ln *net.Listener) error {
		if addr == "" {
			return nil
		}
		opened, err := n.deps.Listen(addr)
		if err != nil {
			return fmt.Errorf("%s-addr: %w: stop the process that uses the port, or choose another port", port, err)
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

// openPort loads the node's certificates and identity, and opens the peer port.
func (n *Node) openPort(context.Context) error {
	if err := n.openCertificates(); err != nil {
		return err
	}
	identity, err := peer.OpenIdentity(n.cfg.DataDir, n.cfg.ID)
	if err != nil {
		return withRemedy(err)
	}
	n.identity = identity
	n.peers = newPeerConns()
	n.port = peer.OpenPort(peer.PortConfig{
		Identity:     identity,
		APIAddr:      n.cfg.APIAddr,
		PeerAddr:     n.cfg.PeerAddr,
		EntryVersion: n.advertisedVersion(),
		Security:     n.peerSecurity(),
		Listener:     n.listeners.peer,
		OnDialed:     n.listeners.limiter.ExpectMember,
		TestClock:    n.deps.TestClock,
		Dial:         n.dialPeer,
		AddrOf:       dialAddrs(n.cfg.Dial),
		Expelled:     n.fail,
		Timeout:      n.cfg.ElectionTimeout,
		Seeds:        n.seeds(),
		Applied:      n.appliedIndex,
		Logger:       n.deps.Logger.Named("port"),
	})
	n.peers.dial = n.port.DialMember
	return nil
}

// seeds returns the peer addresses from --cluster and --join.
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

// advertisedVersion returns the highest log entry version that this node lets the cluster write.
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
