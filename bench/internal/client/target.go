package client

import (
	"context"
	"net"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// Target is how a client reaches a system.
type Target struct {
	// Addrs are member addresses, as host:port.
	Addrs []string
	// Fixed keeps clients of leasenode from finding other members, as those of etcd and ZooKeeper do not.
	Fixed bool
	// OrderedKeys makes clients count their keys up, instead of hashing them.
	OrderedKeys bool
	// TLS is the certificate of the client; empty for a system without TLS.
	TLS tlsfiles.Files
	// EtcdKeepalive makes clients of etcd detect dead connections, as those of leasenode do by
	// default.
	EtcdKeepalive bool
	// Dial opens the connections; nil for the default.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Only returns a target for the single member at addr.
func (t Target) Only(addr string) Target {
	t.Addrs = []string{addr}
	return t
}

// Etcd returns an etcd client. The caller must close it.
func (t Target) Etcd() (*clientv3.Client, error) {
	config := clientv3.Config{Endpoints: t.Addrs, Logger: zap.NewNop()}
	if t.EtcdKeepalive {
		config.DialKeepAliveTime = 10 * time.Second
		config.DialKeepAliveTimeout = 3 * time.Second
	}
	if t.Dial != nil {
		config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(t.Dial)}
	}
	if t.TLS.Set() {
		source, err := tlsfiles.Open(t.TLS, nil)
		if err != nil {
			return nil, err
		}
		config.TLS = source.Client()
	}
	return clientv3.New(config)
}

// Leasenode returns a leasenode client. The caller must close it.
func (t Target) Leasenode(options ...client.Option) (*client.Client, error) {
	if t.Dial != nil {
		options = append(options, client.WithDialer(t.Dial))
	}
	if t.Fixed {
		options = append(options, client.WithFixedEndpoints())
	}
	return client.Dial(t.Addrs, append(options, client.WithTLS(client.TLSFiles(t.TLS)))...)
}
