package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/failback"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/health"
	"github.com/leasenode/leasenode/proxy/internal/keys"
	"github.com/leasenode/leasenode/proxy/internal/pace"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// Config holds the flags of "leasenode proxy", and its dependencies. Start from [DefaultConfig].
type Config struct {
	// Service names the replicas that share a set of keys. Its leases are SERVICE/KEY. It must be one path
	// segment other than "replicas".
	Service string

	// Listen is the address for clients and other proxies.
	Listen string
	// Advertise is the host:port at which other proxies reach this one. The default is Listen.
	Advertise string
	// Nodes returns the host:port addresses of the cluster's nodes. If the advertised address names no specific host, the
	// proxy uses the local address that faces them. It is optional.
	Nodes func(context.Context) []string
	// TLS has the certificate for Listen, and the CA that verifies other proxies. It is optional.
	TLS tlsfiles.Files
	// Upstream is the host:port of the application. With a Command, the default is a free local port.
	Upstream string
	// AllowExposedUpstream accepts an application that listens outside loopback. Otherwise [Run] fails if it would send
	// such an application callbacks or the paths of databases, or cannot tell where it listens.
	AllowExposedUpstream bool
	// MetricsAddr is the address for /metrics, /livez and /readyz. Empty disables them.
	MetricsAddr string

	// Keys are the patterns that say where a request has its key, such as "/tenants/{key}/". With {secret} in place
	// of {key}, the key is hashed, a response can create one, and SQLite and Callback must be empty. The fixed
	// key "main" is the key of every request, and is always active.
	Keys []string
	// Keyless are the patterns of the requests that need no key, such as "/login".
	Keyless []string
	// MaxKeys limits the keys of this replica (--capacity). It must be positive.
	MaxKeys int
	// NoBalance keeps keys from moving for balance, which suits state that is only in memory. Nil means true with
	// {secret}, and false otherwise.
	NoBalance *bool
	// Priority, from 0 to 100, makes a leader with a lower one hand over to this replica. It must be 0 without the fixed key.
	Priority int

	// Callback is the application's path that gets a POST when a key starts or stops. It is optional.
	Callback string
	// Alarm is the application's path that gets a POST while a row of a tenant's table leasenode_alarms is due. It is
	// optional, and needs SQLite and keys other than the fixed one.
	Alarm string
	// Health is the application's path that must respond to GET with a status below 400. If it is empty,
	// any response to "OPTIONS /" counts as healthy.
	Health string

	// TTL is the duration of a lease, from 1 s to 24 h. The keys of a lost host are unavailable for that
	// long.
	TTL time.Duration
	// IdleTimeout is how long a key is kept without a request. Zero means 5 minutes, or no limit with
	// NoBalance.
	IdleTimeout time.Duration
	// DrainTimeout is how long a key that has to move waits for its requests before it cuts them. It must
	// be positive.
	DrainTimeout time.Duration
	// GracePeriod is how long an application without callbacks has to save a key after one of the key's
	// connections was cut.
	GracePeriod time.Duration
	// ShutdownDelay is how long a shutdown keeps serving, so that load balancers can notice it.
	ShutdownDelay time.Duration
	// HangTimeout is how long the application may respond to nothing before it loses its keys and the
	// command is killed. One that fails Health keeps its keys for as long. It must be at least 3 s.
	HangTimeout time.Duration
	// StartTimeout is how long the start of a leader's command may neither complete nor write to its database. Zero
	// means no limit.
	StartTimeout time.Duration
	// ClientTimeout is how long a client may stall its upload or download. It must be at least 1 s.
	ClientTimeout time.Duration

	// SQLite is the directory or S3 URL that stores a database for each key. Empty means no databases.
	SQLite string
	// SQLiteLink is a path that becomes a symbolic link to the database before each run of a leader's command. It is
	// optional. A relative path begins at the working directory.
	SQLiteLink string
	// SQLiteRetention is how long older versions of a database can be exported.
	SQLiteRetention time.Duration
	// SQLiteHistoryMiB limits the logs of each key, which make those exports exact. It must be at most 1 << 30.
	SQLiteHistoryMiB uint64
	// SQLiteTimeout is how long a response or a move waits for commits to be stored. It must be positive.
	SQLiteTimeout time.Duration

	// Command runs the application, and returns when all its processes have exited. It is nil if
	// something else runs the application. With the fixed key and no Callback, it is called once for each grant, and
	// otherwise once for the proxy.
	Command func(Process) error
	// Reload receives a signal whenever the certificates must be read again.
	Reload <-chan os.Signal
	// Log receives the proxy's log. It must not block.
	Log *slog.Logger
	// AccessLog is called at the end of each request from a client, with strings, numbers and booleans. It is optional.
	// It must not block, and must be safe for concurrent use.
	AccessLog func(fields []slog.Attr)
	// AccessLogMinimum omits the requests that take less time.
	AccessLogMinimum time.Duration

	system     *system // nil for the real one
	leaderOnly bool    // Command is called for each grant; see leader.go
}

// DefaultConfig returns the defaults of the flags.
func DefaultConfig() Config {
	return Config{
		TTL: protocol.ProxyTTL,
		// HAProxy notices a failing readiness check within 6 s. The delay cannot be much longer, because the
		// service manager's limit on a shutdown must also cover the drain and the exit of the application.
		ShutdownDelay: 7 * time.Second,
		DrainTimeout:  ondemand.DefaultDrainTimeout,
		GracePeriod:   2 * time.Second,
		HangTimeout:   time.Minute,
		StartTimeout:  5 * time.Minute,
		ClientTimeout: 30 * time.Second,
		MaxKeys:       10_000,
		// With two days, you can export a database as it was at any time yesterday.
		SQLiteRetention: 48 * time.Hour,
		// That holds two days of a small write every 3 s, even if its pages do not compress.
		SQLiteHistoryMiB: 1024,
		SQLiteTimeout:    tenantdb.DefaultTimeout,
	}
}

// Process describes a run of [Config.Command].
type Process = app.Process

// Grant is what a run of the command gets with the key.
type Grant = app.Grant

// system is a proxy's access to the network, to processes and to clocks. Simulations replace it.
type system struct {
	listen func(network, address string) (net.Listener, error)
	dial   dialFunc
	// profilesAddr is where the profiles are served.
	profilesAddr string
	// checkBind returns an error if listen would fail.
	checkBind func(address string) error
	// findServer finds the command's processes that listen on port. exited reports whether they are all gone.
	findServer func(port string) (exited func() bool, err error)
	// findOtherDatabases returns the SQLite files that the command has open for writing, except for its local copy.
	findOtherDatabases func() []string
	// openStore opens the store of --sqlite.
	openStore func(context.Context, tenantdb.Location) (*tenantdb.Store, error)
	// disk has the local copies of databases. Nil means the real one.
	disk tenantdb.Disk
	// leaseClock keeps counting while the host is suspended, which makes each reading a system call.
	leaseClock lease.Clock
	// clock is cheaper, and is used for everything but leases.
	clock lease.Clock
	// descriptors is the limit of open files, or 0 if none is known.
	descriptors int
	// memory is the limit in bytes, or 0 if none is known.
	memory int64
	// processors is how many goroutines can run at once.
	processors int
	// openScheduler returns what tells the proxy that it has CPU time for more requests.
	openScheduler func() (scheduler, error)
	// decideHealth is [health.Decide].
	decideHealth func(health.Decision, health.Input) health.Decision
	// keepsExpectation says that net/http lacks the field that [forgetExpectation] clears.
	keepsExpectation bool
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func newSystem() *system {
	return &system{
		listen:             net.Listen,
		profilesAddr:       "127.0.0.1:0",
		checkBind:          checkBind,
		dial:               app.Dial,
		descriptors:        connlimit.Descriptors(),
		memory:             memoryLimit(),
		processors:         runtime.GOMAXPROCS(0),
		openScheduler:      func() (scheduler, error) { return pace.OpenRuntime() },
		decideHealth:       health.Decide,
		findServer:         app.FindServer,
		findOtherDatabases: app.OtherDatabases,
		openStore:          tenantdb.OpenStore,
		leaseClock:         holder.NewClock(),
		clock:              lease.NewSystemClock(),
		keepsExpectation:   !httpServerHas(expectationField),
	}
}

func (c *Config) now() time.Duration { return c.system.clock.Monotonic() }

// margin is how long before their expiry the leases are fenced.
func (c *Config) margin() time.Duration { return c.TTL / protocol.ProxyMarginShare }

// confirmsStops reports whether the application is told when a key starts and stops, and confirms both.
func (c *Config) confirmsStops() bool { return c.Callback != "" || c.leaderOnly }

// spareKeys returns how many keys a full replica may start before it knows whether the application accepts them: a
// tenth of its capacity, rounded up.
func spareKeys(capacity int) int { return (capacity-1)/10 + 1 }

// validate returns a [*lease.InvalidError] for each invalid setting.
func (c *Config) validate(rules *keys.Rules) error {
	faults := []error{c.TLS.Validate("listen-tls-")}
	require := func(valid bool, flag string, value any, limit string) {
		if !valid {
			problem := fmt.Sprintf("is %q", fmt.Sprint(value))
			faults = append(faults, &lease.InvalidError{Field: flag, Problem: problem, Limit: limit})
		}
	}

	choosesUpstream := c.Upstream == "" && c.Command != nil
	require(isAddress(c.Listen), "listen", c.Listen, "host:port or :port")
	require(isAddress(c.Advertise) || c.Advertise == "", "advertise", c.Advertise, "host:port")
	require(isAddress(c.Upstream) || choosesUpstream, "upstream", c.Upstream, "host:port, or omitted with -- COMMAND")
	validMetricsAddr := c.MetricsAddr == "" || strings.Contains(c.MetricsAddr, ":")
	require(validMetricsAddr, "metrics-addr", c.MetricsAddr, "host:port or :port")
	require(c.Upstream != c.Listen, "upstream", c.Upstream, "different from --listen")

	serviceIsSegment := c.Service != "" && c.Service == url.PathEscape(c.Service)
	validCallback := c.Callback == "" || (isPath(c.Callback) && keys.CanReserve(c.Callback))
	require(serviceIsSegment && c.Service != "replicas", "service", c.Service, `one path segment other than "replicas"`)
	require(validCallback, "callback", c.Callback, "a path such as /leasenode")
	if c.Alarm != "" {
		require(isPath(c.Alarm) && keys.CanReserve(c.Alarm), "alarm", c.Alarm, "a path such as /alarm")
		require(!strings.Contains(c.Alarm, "{key}"), "alarm", c.Alarm, "a path without {key}, because the tenant is in the header Leasenode-Key")
		require(c.Alarm != c.Callback, "alarm", c.Alarm, "different from --callback, whose handler could take an alarm for a stop")
		require(c.SQLite != "", "alarm", c.Alarm, "omitted without --sqlite, because alarms are rows of a tenant's database")
		require(rules.Fixed() == "", "alarm", c.Alarm, "omitted with --key main, because a leader never sleeps, and can use its own timers")
	}
	require(c.Health == "" || isPath(c.Health), "health", c.Health, "a path such as /healthz")
	require(!c.leaderOnly || len(c.Keyless) == 0, "keyless", strings.Join(c.Keyless, " "),
		"omitted, because with --key main and no --callback, only the leader runs the command")
	leaderHasDatabase := c.leaderOnly && c.SQLite != ""
	require(c.SQLiteLink == "" || leaderHasDatabase, "sqlite-link", c.SQLiteLink,
		"omitted, unless there are --sqlite, --key main and a command, and no --callback")
	if rules.Secret() {
		require(c.SQLite == "", "sqlite", c.SQLite,
			"omitted with {secret}, because a database outlasts a session and needs a name; use {key} for tenants")
		require(c.Callback == "", "callback", c.Callback,
			"omitted with {secret}, because the proxy keeps no secret to put in a callback; use {key} for tenants")
	}

	require(c.TTL >= time.Second && c.TTL <= lease.MaxTTL, "ttl", c.TTL, "1s to 24h")
	require(c.IdleTimeout >= 0, "idle-timeout", c.IdleTimeout, "0 or more")
	require(c.DrainTimeout > 0, "drain-timeout", c.DrainTimeout, "positive")
	require(c.ShutdownDelay >= 0, "shutdown-delay", c.ShutdownDelay, "0 or more")
	require(c.GracePeriod >= 0, "grace-period", c.GracePeriod, "0 or more")
	require(c.HangTimeout >= 3*core.TickInterval, "hang-timeout", c.HangTimeout, "at least 3s")
	require(c.StartTimeout >= 0, "start-timeout", c.StartTimeout, "0 or more")
	require(c.ClientTimeout >= core.TickInterval, "client-timeout", c.ClientTimeout, "at least 1s")
	require(c.Priority >= 0 && c.Priority <= failback.MaxPriority, "priority", c.Priority, "0 to 100")
	require(c.Priority == 0 || rules.Fixed() != "", "priority", c.Priority,
		"omitted without --key main, because tenants are spread over all replicas, and none of them leads")
	require(c.MaxKeys > 0, "capacity", c.MaxKeys, "positive")
	require(c.SQLiteRetention >= 0, "sqlite-retention", c.SQLiteRetention, "0 or more")
	require(c.SQLiteHistoryMiB <= 1<<30, "sqlite-history-mib", c.SQLiteHistoryMiB, "at most 1073741824")
	require(c.SQLiteTimeout > 0, "sqlite-timeout", c.SQLiteTimeout, "positive")
	return errors.Join(faults...)
}

// isAddress reports whether s is host:port or :port, with a port other than 0.
func isAddress(s string) bool {
	_, _, err := address.Split(s)
	_, urlErr := url.Parse("http://" + s)
	return err == nil && urlErr == nil
}

// isPath reports whether s, which must not be empty, is an absolute URL path.
func isPath(s string) bool {
	_, err := url.Parse(s)
	return err == nil && s[0] == '/'
}

// checkPorts fails if the port of the proxy or of its command is taken.
func (c *Config) checkPorts() error {
	if c.Command != nil {
		upstream, err := c.listenUpstream(c.Upstream)
		if err != nil {
			return err
		}
		defer upstream.Close() // not sooner, so that the next check fails if both ports are the same
	}
	err := c.system.checkBind(c.Listen)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("--listen must be free, and differ from --upstream: %w", err)
	}
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	return nil
}

// freeUpstream returns address for a run of the application, or chooses one if that is empty. For a command, it must be
// free, or the proxy could supervise one process and send requests to another.
func (c *Config) freeUpstream(address string) (string, error) {
	if c.Command == nil {
		return address, nil
	}
	upstream, err := c.listenUpstream(address)
	if err != nil {
		return "", err
	}
	return cmp.Or(address, upstream.Addr().String()), upstream.Close()
}

// listenUpstream listens where the command will, and chooses a port if address is empty.
//
// Another process could take that port before the command has started. To make this unlikely, the port
// is above those that Linux assigns automatically, and is random, so that proxies that start together
// choose different ones. Their process IDs can be equal, in containers that share the host's network.
func (c *Config) listenUpstream(address string) (net.Listener, error) {
	if address != "" {
		listener, err := c.system.listen("tcp", address)
		if err != nil {
			return nil, fmt.Errorf("--upstream must be free for the command: %w", err)
		}
		return listener, nil
	}
	const (
		firstPort   = 61000
		portCount   = 65536 - firstPort
		stride      = 1009 // a prime, so that no port is tried twice
		maxAttempts = 100
	)
	_, ownPort, _ := net.SplitHostPort(c.Listen)
	offset := rand.IntN(portCount)
	for attempt := range maxAttempts {
		port := strconv.Itoa(firstPort + (offset+attempt*stride)%portCount)
		if port == ownPort {
			continue
		}
		if listener, err := c.system.listen("tcp", "127.0.0.1:"+port); err == nil {
			return listener, nil
		}
	}
	return c.system.listen("tcp", "127.0.0.1:0")
}

// address returns the URL at which other proxies reach this one.
//
// An address such as ":8080" or "0.0.0.0:8080" names no host that others could use. It then gets the local IP
// address from which this host reaches the cluster.
func (c *Config) address(ctx context.Context) string {
	host, port, _ := net.SplitHostPort(cmp.Or(c.Advertise, c.Listen))
	if (host == "" || net.ParseIP(host).IsUnspecified()) && c.Nodes != nil {
		host = hostFacing(ctx, c.Nodes(ctx))
	}
	return c.scheme() + "://" + net.JoinHostPort(host, port)
}

// hostFacing returns the local IP address that leads to one of the nodes. That is a loopback address only if there is no
// other: a proxy often uses the node on its own machine, while its peers are elsewhere.
func hostFacing(ctx context.Context, nodes []string) (host string) {
	for _, node := range nodes {
		conn, err := new(net.Dialer).DialContext(ctx, "udp", node) // sends nothing
		if err != nil {
			continue
		}
		host, _, _ = net.SplitHostPort(conn.LocalAddr().String())
		_ = conn.Close()
		if !net.ParseIP(host).IsLoopback() {
			break
		}
	}
	return host
}

func (c *Config) scheme() string {
	if c.TLS.Set() {
		return "https"
	}
	return "http"
}
