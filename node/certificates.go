package node

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// A node has up to two certificates: the "client" one for its API and metrics ports, and the "peer" one for
// connections between nodes. Each is a [tlsfiles.Source], which reloads its files when they change.
//
// TLS verifies the other side only in the handshake, so a connection would outlive the removal of its CA from the
// trusted ones. Every connection is therefore registered with its source (Track), which closes it in that case.

const (
	// Every expiryInterval, the node warns about certificates that have expired, or do so within expiryWarning.
	expiryInterval = 12 * time.Hour
	expiryWarning  = 7 * 24 * time.Hour
)

// openCertificates loads the configured TLS certificates.
func (n *Node) openCertificates() (err error) {
	n.certificates, err = n.openCertificate("client", n.cfg.TLS, &n.listeners.api, &n.listeners.metrics)
	if err != nil {
		return err
	}
	n.peerCertificates, err = n.openCertificate("peer", n.cfg.PeerTLS, &n.listeners.peer)
	if err != nil {
		return err
	}
	if ports := n.unauthenticatedPorts(); len(ports) > 0 {
		n.deps.Logger.Warn("accepting unauthenticated connections on a non-loopback address: "+
			"require TLS, or restrict access to the network",
			"ports", strings.Join(ports, ","))
	}
	return nil
}

// openCertificate loads one certificate, exports its metrics, and starts to monitor it. use is "client" or "peer".
// It replaces the listeners that ports point to with ones that register their connections. It returns nil if no
// files are configured.
func (n *Node) openCertificate(use string, files tlsfiles.Files, ports ...*net.Listener) (*tlsfiles.Source, error) {
	if !files.Set() {
		return nil, nil
	}
	onReloadError := func(err error) { n.deps.Logger.Error(tlsfiles.Summary(err), "error", err) }
	source, err := tlsfiles.OpenWith(&n.files, files, onReloadError, n.certificateChecks(use)...)
	if err != nil {
		return nil, fmt.Errorf("%s TLS: %w", use, err)
	}
	if err := source.Verify(); err != nil && use == "peer" { // clients may have other CAs, or use another name
		n.deps.Logger.Error("the other nodes will probably reject this node's certificate", "error", err)
	}

	n.registerReloadMetric("tls_"+use, source.Stale)
	n.deps.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_certificate_expiry_timestamp_seconds",
		Help: "Earliest expiry of this node's certificate, its intermediates and its CA in Unix seconds, " +
			"by certificate (client or peer).",
		ConstLabels: prometheus.Labels{"certificate": use},
	}, func() float64 { return float64(source.Expires().Unix()) }))
	n.deps.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_ca_expiry_timestamp_seconds",
		Help: "Earliest expiry of the intermediates and the CA of this node's certificate in Unix seconds, " +
			"by certificate (client or peer).",
		ConstLabels: prometheus.Labels{"certificate": use},
	}, func() float64 { return float64(source.CAExpires().Unix()) }))

	n.wg.Go(func() { n.watchExpiry(n.ctx, use, source) })
	n.closeRevoked(use, source, ports)
	return source, nil
}

// certificateChecks returns what a renewed certificate must pass. use is "client" or "peer".
func (n *Node) certificateChecks(use string) []tlsfiles.Check {
	if use == "peer" {
		return peer.CertificateChecks(n.cfg.ID)
	}
	// The chain is not checked: this node's bundle verifies clients, and theirs may have other CAs.
	host, _, _ := net.SplitHostPort(n.cfg.APIAddr)
	return []tlsfiles.Check{tlsfiles.Allows(x509.ExtKeyUsageServerAuth), tlsfiles.Names(host)}
}

// unauthenticatedPorts returns the ports that do not require TLS and listen on a non-loopback address.
func (n *Node) unauthenticatedPorts() []string {
	var ports []string
	for _, port := range []struct {
		name     string
		listener net.Listener
		secure   bool
	}{
		{"api", n.listeners.api, n.cfg.TLS.Set()},
		{"peer", n.listeners.peer, n.cfg.authenticatesPeers()},
		{"metrics", n.listeners.metrics, n.cfg.TLS.Set()},
	} {
		if port.listener == nil || port.secure {
			continue
		}
		if addr, ok := port.listener.Addr().(*net.TCPAddr); !ok || !addr.IP.IsLoopback() {
			ports = append(ports, port.name)
		}
	}
	return ports
}

// closeRevoked wraps listeners, which must not be serving yet, so that connections are closed when
// their CA is no longer trusted.
func (n *Node) closeRevoked(use string, source *tlsfiles.Source, ports []*net.Listener) {
	for _, ln := range ports {
		if *ln != nil {
			*ln = trackingListener{*ln, source}
		}
	}
	n.wg.Go(func() {
		source.CloseRevoked(n.ctx, func(connections int) {
			n.deps.Logger.Warn("closed connections whose CA is no longer trusted",
				"certificate", use, "connections", connections)
		})
	})
}

// trackingListener registers accepted connections with source.
type trackingListener struct {
	net.Listener
	source *tlsfiles.Source
}

// Accept implements [net.Listener].
func (l trackingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	untrack := l.source.Track(conn)
	return connlimit.OnClose(conn, untrack), nil
}

// dialPeer connects to another node. The connection is closed if its CA is no longer trusted.
func (n *Node) dialPeer(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.deps.Dial(ctx, addr)
	if err != nil {
		return conn, err
	}
	if n.peerCertificates == nil {
		return conn, nil
	}
	untrack := n.peerCertificates.Track(conn)
	return connlimit.OnClose(conn, untrack), nil
}

// watchExpiry periodically logs while a certificate has expired or is close to that.
//
// Only the certificate for clients affects readiness. Peers keep their connections, so the node can still serve.
func (n *Node) watchExpiry(ctx context.Context, use string, source *tlsfiles.Source) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var warnedAt time.Time
	wasExpired := false
	for {
		expires := source.Expires()
		expired := time.Now().After(expires)
		if use == "client" {
			n.certificateExpired.Store(expired)
		}
		isDue := time.Since(warnedAt) > expiryInterval || expired != wasExpired
		if isDue && time.Until(expires) < expiryWarning {
			state := "expires soon"
			if expired {
				state = "has expired"
			}
			n.deps.Logger.Warn("certificate or its CA "+state+": replace its files; no restart is needed",
				"certificate", use, "expires", expires)
			warnedAt = time.Now()
		}
		wasExpired = expired
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (n *Node) peerSecurity() *peer.Security {
	if n.peerCertificates == nil {
		return nil
	}
	return &peer.Security{Source: n.peerCertificates, Required: n.cfg.PeerTLSMode != PeerTLSAllow}
}
