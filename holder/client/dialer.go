package client

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
)

// dialer opens gRPC connections to nodes.
type dialer struct {
	// custom is the function of [WithDialer], or nil for gRPC's default.
	custom func(ctx context.Context, addr string) (net.Conn, error)
	// proxy finds the HTTP proxy that the default uses.
	proxy func(*http.Request) (*url.URL, error)
	names *nameCache // the last known DNS results

	tls         tlsfiles.Files
	credentials credentials.TransportCredentials
	token       *tokenSource // nil without one

	tlsReader *smallfile.Reader // reads the files of tls
}

// never is a delay that does not pass, and that does not overflow a time.
const never = 100 * 365 * 24 * time.Hour

// connect returns a new gRPC connection to addr, which dials on first use.
func (d *dialer) connect(addr string) (*channel, error) {
	resolver := "dns:///"
	options := callstream.DialOptions()
	if d.custom != nil { // it gets the address as it is
		resolver = "passthrough:///"
		options = append(options, grpc.WithContextDialer(d.custom))
	} else {
		options = append(options, grpc.WithResolvers(d.names))
	}
	if d.token != nil {
		options = append(options, grpc.WithPerRPCCredentials(d.token))
	}

	ch := &channel{}
	options = append(options,
		// socketRecorder lets ch count the bytes that arrive, to detect a dead connection; see silence.go.
		grpc.WithTransportCredentials(socketRecorder{d.credentials, ch}),
		// If a name has several addresses, shuffle them, so that a new connection can reach another node.
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"pick_first":{"shuffleAddressList":true}}]}`),
		// A peer that disappears silently is noticed within 20 s, also on an idle connection.
		// Calls hedge to another node much sooner, so this can be generous.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                10 * time.Second,
			Timeout:             10 * time.Second,
			PermitWithoutStream: true,
		}),
		// The client decides when to connect again, and when a dial has timed out; see [link].
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: never, MaxDelay: never}}),
		grpc.WithIdleTimeout(0),
	)

	conn, err := grpc.NewClient(resolver+addr, options...)
	if err != nil {
		return nil, fmt.Errorf("dial %q: %w", addr, err)
	}
	ch.ClientConn = conn
	return ch, nil
}

// proxyFor returns the address, without credentials, of the proxy through which gRPC dials addr, or "".
func (d *dialer) proxyFor(addr string) string {
	proxy, err := d.proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
	if d.custom != nil || err != nil || proxy == nil {
		return ""
	}
	return proxy.Host
}

// describe returns addr for an error message. It also names any HTTP proxy in between, because a proxy that
// refuses the connection would otherwise look like an outage of the cluster.
func (d *dialer) describe(addr string) string {
	if proxy := d.proxyFor(addr); proxy != "" {
		return addr + " through proxy " + proxy + " (set by HTTPS_PROXY; add the nodes to NO_PROXY to bypass it)"
	}
	return addr
}

// usesDNS reports whether the client itself resolves addr.
func (d *dialer) usesDNS(addr string) bool { return d.custom == nil && d.proxyFor(addr) == "" }

// channel is a gRPC connection, and what its socket has received.
type channel struct {
	*grpc.ClientConn
	accepted atomic.Bool  // the peer has accepted the socket
	received atomic.Int64 // bytes; counting responses would mistake a large, slow one for silence
}

func (ch *channel) hasSocket() bool { return ch.accepted.Load() }

func (ch *channel) bytesReceived() int64 { return ch.received.Load() }

// socket counts the bytes that arrive for a channel.
type socket struct {
	net.Conn
	channel *channel
}

func (s socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	s.channel.received.Add(int64(n))
	return n, err
}

// socketRecorder wraps each new network connection of a channel in a [socket], by intercepting the handshake. A
// custom dialer could do that too, but would disable gRPC's support for HTTP proxies.
type socketRecorder struct {
	credentials.TransportCredentials
	channel *channel
}

func (r socketRecorder) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	r.channel.accepted.Store(true)
	return r.TransportCredentials.ClientHandshake(ctx, authority, socket{raw, r.channel})
}
