package proxy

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

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// Config holds the flags of "leasenode proxy", whose help describes them, and its dependencies.
type Config struct {
	Listen, Advertise, Upstream, MetricsAddr string
	Keys, Keyless                            []string
	NoBalance                                bool
	Service, Callback, Health                string
	TTL, IdleTimeout, DrainTimeout           time.Duration
	ShutdownDelay, GracePeriod               time.Duration
	HangTimeout, ClientTimeout               time.Duration
	MaxKeys                                  int
	SQLite                                   string
	SQLiteRetention, SQLiteTimeout           time.Duration
	TLS                                      tlsfiles.Files
	Endpoints                                []string
	// Command runs the application, and returns when all its processes have exited. It is nil if
	// something else runs the application.
	Command func(Process) error
	Reload  <-chan os.Signal
	// Log must not block.
	Log *slog.Logger

	system *system // nil for the real one
}

// DefaultConfig returns the defaults of the flags.
func DefaultConfig() Config {
	return Config{
		// A lost host's keys are served again within 5 s, even if a thousand have to start. See also renewalsPerTTL.
		TTL: 3500 * time.Millisecond,
		// HAProxy notices a failing check within 6 s. With the drain, the application has up to 5 of
		// Kubernetes' 30 s to exit even if a request has to be cut.
		ShutdownDelay: 7 * time.Second,
		DrainTimeout:  ondemand.DefaultDrainTimeout,
		GracePeriod:   2 * time.Second,
		HangTimeout:   time.Minute,
		ClientTimeout: 30 * time.Second,
		MaxKeys:       10_000,
		// Any time of yesterday can be exported.
		SQLiteRetention: 48 * time.Hour,
		SQLiteTimeout:   tenantdb.DefaultTimeout,
	}
}

// Process describes a run of [Config.Command].
type Process struct {
	// Port is where the application must listen.
	Port string
	// Terminate ends when the application must get SIGTERM, and Kill when it must be killed.
	Terminate, Kill context.Context
}

// system is the network, the processes and the clock of a proxy.
type system struct {
	listen     func(network, address string) (net.Listener, error)
	dial       dialFunc
	findServer func(port string) (exited func() bool, err error)
	// leaseClock includes suspend, which makes each reading a system call. clock is for everything else.
	leaseClock, clock lease.Clock
	// descriptors is the limit of open files, or 0.
	descriptors int
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func newSystem() *system {
	return &system{
		listen: net.Listen, dial: new(net.Dialer).DialContext, descriptors: connlimit.Descriptors(), findServer: findServer,
		leaseClock: holder.NewClock(), clock: lease.NewSystemClock(),
	}
}

func (c *Config) now() time.Duration { return c.system.clock.Monotonic() }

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
		{isAddress(c.Upstream) || c.Upstream == "" && c.Command != nil, "upstream", c.Upstream, "host:port, or omitted with -- COMMAND"},
		{c.Upstream != c.Listen, "upstream", c.Upstream, "different from --listen"},
		{c.Service != "" && c.Service == url.PathEscape(c.Service) && c.Service != "replicas", "service", c.Service, `one path segment other than "replicas"`},
		{c.Callback == "" || isPath(c.Callback) && c.Callback != "/", "callback", c.Callback, "a path such as /leasenode"},
		{c.Health == "" || isPath(c.Health), "health", c.Health, "a path such as /healthz"},
		{c.TTL >= time.Second && c.TTL <= lease.MaxTTL, "ttl", c.TTL, "1s to 24h"},
		{c.IdleTimeout >= 0, "idle-timeout", c.IdleTimeout, "0 or more"},
		{c.DrainTimeout > 0, "drain-timeout", c.DrainTimeout, "positive"},
		{c.ShutdownDelay >= 0, "shutdown-delay", c.ShutdownDelay, "0 or more"},
		{c.GracePeriod >= 0, "grace-period", c.GracePeriod, "0 or more"},
		{c.HangTimeout >= 3*core.TickInterval, "hang-timeout", c.HangTimeout, "at least 3s"},
		{c.ClientTimeout >= core.TickInterval, "client-timeout", c.ClientTimeout, "at least 1s"},
		{c.MaxKeys > 0, "capacity", c.MaxKeys, "positive"},
		{c.SQLiteRetention >= 0, "sqlite-retention", c.SQLiteRetention, "0 or more"},
		{c.SQLiteTimeout > 0, "sqlite-timeout", c.SQLiteTimeout, "positive"},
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
	own, err := c.system.listen("tcp", c.Listen)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	defer own.Close()
	if c.Command == nil {
		return nil
	}
	upstream, err := c.listenUpstream()
	if err != nil {
		return fmt.Errorf("--upstream must be free for the command: %w", err)
	}
	c.Upstream = cmp.Or(c.Upstream, upstream.Addr().String())
	return upstream.Close()
}

// listenUpstream listens where the command will. The port is unprotected until the command has started, so it is
// chosen above those that Linux hands out, and by the process ID, which no proxy that starts at the same time has.
func (c *Config) listenUpstream() (net.Listener, error) {
	if c.Upstream != "" {
		return c.system.listen("tcp", c.Upstream)
	}
	const first, ports, stride = 61000, 4536, 1009
	for attempt := range 100 {
		port := first + (os.Getpid()+attempt*stride)%ports
		if listener, err := c.system.listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			return listener, nil
		}
	}
	return c.system.listen("tcp", "127.0.0.1:0")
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
