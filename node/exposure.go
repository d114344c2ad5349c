package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// This file keeps a node from serving strangers by accident. Whoever reaches the API port without TLS can take any
// lease, and whoever reaches the peer port can pose as a node. So each of the two needs its own TLS.

// ExposedError means that a port would accept unauthenticated connections from the network, and
// [Config].AllowUnauthenticated is not set.
type ExposedError struct {
	// Port is "api" or "peer", and Addr is its listen address.
	Port, Addr string
	// Needs names the flags that make the port authenticate its callers.
	Needs string
}

func (e *ExposedError) Error() string {
	return fmt.Sprintf("the %s port %s is outside loopback, and would let anyone who reaches it take any lease: "+
		"set %s, or on a trusted network add --allow-unauthenticated (LEASENODE_ALLOW_UNAUTHENTICATED=true)",
		e.Port, e.Addr, e.Needs)
}

// Code returns [lease.CodeInvalid].
func (e *ExposedError) Code() lease.Code { return lease.CodeInvalid }

// authenticatesPeers reports whether the peer port rejects every caller without a certificate.
func (c Config) authenticatesPeers() bool { return c.PeerTLS.Set() && c.PeerTLSMode != PeerTLSAllow }

// lookupFunc has the signature of [net.Resolver.LookupNetIP].
type lookupFunc func(ctx context.Context, network, host string) ([]netip.Addr, error)

// rejectExposure is a step of the startup. It precedes every step that writes.
func (n *Node) rejectExposure(ctx context.Context) error {
	return n.cfg.checkExposure(ctx, net.DefaultResolver.LookupNetIP)
}

// checkExposure returns an [*ExposedError] for each port that strangers could use.
func (c Config) checkExposure(ctx context.Context, lookup lookupFunc) error {
	if c.AllowUnauthenticated {
		return nil
	}
	var open []*ExposedError
	if !c.TLS.Set() {
		const needs = "--tls-cert, --tls-key and --tls-ca"
		open = append(open, &ExposedError{Port: "api", Addr: cmp.Or(c.APIListen, c.APIAddr), Needs: needs})
	}
	if !c.authenticatesPeers() {
		const needs = "--peer-tls-cert, --peer-tls-key and --peer-tls-ca without --peer-tls-mode allow"
		open = append(open, &ExposedError{Port: "peer", Addr: cmp.Or(c.PeerListen, c.PeerAddr), Needs: needs})
	}

	var errs []error
	for _, port := range open {
		local, err := isLoopback(ctx, port.Addr, lookup)
		if err != nil {
			return fmt.Errorf("%s-addr: %w", port.Port, err)
		}
		if !local {
			errs = append(errs, port)
		}
	}
	return errors.Join(errs...)
}

// isLoopback reports whether only this machine can reach a listener at addr. The listener may get any address of a
// host name, so all of them count.
func isLoopback(ctx context.Context, addr string, lookup lookupFunc) (bool, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return false, err
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.IsLoopback(), nil
	}
	ips, err := lookup(ctx, "ip", host)
	if err != nil {
		return false, err
	}
	return !slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !ip.IsLoopback() }), nil
}
