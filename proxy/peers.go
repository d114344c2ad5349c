package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

const (
	// peerDialTimeout limits connecting to another proxy. It allows for one lost SYN, which TCP resends after 1 s.
	peerDialTimeout = 2 * time.Second
	// peerTLSDialTimeout also covers the handshake.
	peerTLSDialTimeout = 5 * time.Second
)

// peerTransport connects to other proxies.
func (p *proxy) peerTransport() *http.Transport {
	return &http.Transport{
		ReadBufferSize: 32 << 10, // limits trailers, of which gRPC clients accept 8 to 16 KiB by default
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
			defer cancel()
			return p.system.dial(ctx, network, address)
		},
		DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: peerTLSDialTimeout}, Config: p.certificates.Client()}
			return dialer.DialContext(ctx, network, address)
		},
	}
}

// parseAddress parses the address of a replica. Requests go there with their credentials, so a proxy with TLS accepts
// no address without.
func (c *Config) parseAddress(address string) (*url.URL, error) {
	u, err := url.Parse(address)
	onlySchemeAndHost := err == nil && address == c.scheme()+"://"+u.Host
	if !onlySchemeAndHost || u.Hostname() == "" || net.ParseIP(u.Hostname()).IsUnspecified() {
		return nil, &lease.InvalidError{
			Field:   "address",
			Problem: fmt.Sprintf("is %q", address),
			Limit:   c.scheme() + "://HOST:PORT, with a host that other replicas can reach",
		}
	}
	return u, nil
}

// checkCertificate fails if other proxies would reject the certificate for the advertised address. From then on,
// reloads check that address too.
func (p *proxy) checkCertificate(advertised *url.URL) error {
	if p.certificates == nil {
		return nil
	}
	p.host.Store(new(advertised.Hostname()))
	return p.namesAdvertisedHost([]*x509.Certificate{p.certificates.Client().Certificates[0].Leaf}, nil)
}

// namesAdvertisedHost is a check for package tlsfiles.
func (p *proxy) namesAdvertisedHost(certificates []*x509.Certificate, _ *x509.CertPool) error {
	host := p.host.Load()
	if host == nil {
		return nil
	}
	if err := certificates[0].VerifyHostname(*host); err != nil {
		return fmt.Errorf("--listen-tls-cert must name the host in --advertise: %w", err)
	}
	return nil
}

// reloadLoop reloads the certificates on request, until ctx ends.
func (p *proxy) reloadLoop(ctx context.Context) {
	if p.certificates == nil {
		return
	}
	for wakeup.Await(ctx, p.Reload) {
		p.certificates.Reload()
	}
}
