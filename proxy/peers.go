package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"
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

// checkCertificate fails if other proxies would reject the certificate for the advertised address.
func (p *proxy) checkCertificate(address string) error {
	advertised, err := url.Parse(address)
	if err != nil || p.certificates == nil {
		return err
	}
	if err := p.certificates.Client().Certificates[0].Leaf.VerifyHostname(advertised.Hostname()); err != nil {
		return fmt.Errorf("--listen-tls-cert must name the host in --advertise: %w", err)
	}
	return nil
}

// reloadLoop reloads the certificates on request, until ctx ends.
func (p *proxy) reloadLoop(ctx context.Context) {
	if p.certificates == nil {
		return
	}
	for await(ctx, p.Reload) {
		p.certificates.Reload()
	}
}
