package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// Config holds the flags of "leasenode proxy", whose help describes them, and its dependencies.
type Config struct {
	Listen, Advertise, Upstream, MetricsAddr string
	Key, Service, Callback, Health           string
	TTL, IdleTimeout, DrainTimeout           time.Duration
	MaxKeys                                  int
	TLS                                      tlsfiles.Files
	Endpoints                                []string
	// Command has no Args if something else runs the application.
	Command supervisor.Command
	Reload  <-chan os.Signal
	// Log must not block.
	Log *slog.Logger
}

func (c *Config) supervises() bool { return len(c.Command.Args) > 0 }

func (c *Config) validate() error {
	isAddress := func(s string) bool {
		_, port, _ := net.SplitHostPort(s)
		n, err := strconv.ParseUint(port, 10, 16)
		_, malformed := url.Parse("http://" + s)
		return err == nil && malformed == nil && n > 0
	}
	isPath := func(s string) bool {
		_, err := url.Parse(s)
		return err == nil && s[0] == '/'
	}
	faults := []error{c.TLS.Validate("listen-tls-")}
	for _, f := range []struct {
		valid bool
		flag  string
		value any
		limit string
	}{
		{isAddress(c.Listen), "listen", c.Listen, "host:port or :port"},
		{isAddress(c.Advertise) || c.Advertise == "", "advertise", c.Advertise, "host:port"},
		{isAddress(c.Upstream) || c.Upstream == "" && c.supervises(), "upstream", c.Upstream, "host:port, or omitted with -- COMMAND"},
		{c.Upstream != c.Listen, "upstream", c.Upstream, "different from --listen"},
		{c.Service == url.PathEscape(c.Service) && c.Service != "replicas", "service", c.Service, `one path segment other than "replicas"`},
		{c.Callback == "" || isPath(c.Callback) && c.Callback != "/", "callback", c.Callback, "a path such as /leasenode"},
		{c.Health == "" || isPath(c.Health), "health", c.Health, "a path such as /healthz"},
		{c.TTL >= time.Second && c.TTL <= lease.MaxTTL, "ttl", c.TTL, "1s to 24h"},
		{c.IdleTimeout > 0, "idle-timeout", c.IdleTimeout, "positive"},
		{c.DrainTimeout > 0, "drain-timeout", c.DrainTimeout, "positive"},
		{c.MaxKeys > 0, "capacity", c.MaxKeys, "positive"},
	} {
		if !f.valid {
			faults = append(faults, &lease.InvalidError{Field: f.flag, Problem: fmt.Sprintf("is %q", fmt.Sprint(f.value)), Limit: f.limit})
		}
	}
	return errors.Join(faults...)
}

// checkPorts fails if a port is taken, and chooses the upstream's if there is none. Otherwise, the proxy
// could supervise one process and send requests to another.
func (c *Config) checkPorts() error {
	own, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	defer own.Close()
	if !c.supervises() {
		return nil
	}
	upstream, err := net.Listen("tcp", cmp.Or(c.Upstream, "127.0.0.1:0"))
	if err != nil {
		return fmt.Errorf("--upstream must be free for the command: %w", err)
	}
	c.Upstream = cmp.Or(c.Upstream, upstream.Addr().String())
	return upstream.Close()
}

// address returns the URL at which other proxies reach this one.
func (c *Config) address(ctx context.Context) string {
	host, port, _ := net.SplitHostPort(cmp.Or(c.Advertise, c.Listen))
	for _, endpoint := range c.Endpoints {
		if host != "" && !net.ParseIP(host).IsUnspecified() {
			break
		}
		if conn, err := new(net.Dialer).DialContext(ctx, "udp", endpoint); err == nil { // sends nothing
			host, _, _ = net.SplitHostPort(conn.LocalAddr().String())
			_ = conn.Close()
		}
	}
	if c.TLS.Set() {
		return "https://" + net.JoinHostPort(host, port)
	}
	return "http://" + net.JoinHostPort(host, port)
}
