package ondemand

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/lifeline"
	"github.com/leasenode/leasenode/lease"
)

const (
	// AddressAttribute is the reserved lease attribute that holds [Config.Address]. Every client with
	// permission to acquire a key can set it, and so attract the requests for that key.
	AddressAttribute = "address"
	// SupervisorVariable is the environment variable with the address of "leasenode supervise". A replica gets a
	// token from there, and puts it in the reserved SupervisorAttribute of its keys and its membership lease. Those are
	// released when the kernel shows that the process has exited. Other leases of [Replica.Holder] expire as usual.
	SupervisorVariable, SupervisorAttribute = "LEASENODE_SUPERVISOR", "supervisor"
	// MemberPrefix begins the keys of membership leases. See [Config.Service].
	MemberPrefix = "replicas/"
	// MaxAddressAge is how long other replicas keep returning an address from their caches after its
	// replica has released its last key.
	MaxAddressAge = time.Second
	// DefaultDrainTimeout is the default of [Config.DrainTimeout]: half of the time that Kubernetes
	// allows for a shutdown.
	DefaultDrainTimeout = 15 * time.Second

	maxAddressBytes = 512
	maxServiceBytes = 256
	maxListedKeys   = 100_000
)

// Store is the lease store that the replicas share: usually a client.Client, or a leasetest.Memory
// in tests.
type Store interface {
	lease.Store
	lease.Watcher
}

// Hook starts, works on or stops the state of a key for one epoch. Hooks of different keys run
// concurrently. ctx ends at the fence, at the hook's timeout if it has one, or when the hook returns.
// Errors are logged, and a panic counts as an error.
type Hook[T any] func(ctx context.Context, l *holder.Lease, state *T) error

// Config configures a [Replica] that keeps a T for each key that it owns. It needs Address or Keys.
type Config[T any] struct {
	// Service names the replicas that share keys, in up to 256 bytes. They hold and watch leases under
	// "replicas/SERVICE/", and give keys to anybody who holds one. Empty means the import path of the
	// main package, so you must set it if one program runs as several services on a cluster.
	Service string
	// Address is where other replicas reach this one, in 1 to 512 bytes. It must be unique among
	// running replicas. It may be empty if the replica only works on Keys.
	Address string
	// Keys lists up to 100,000 keys that are always active on some replica. The lists of replicas may
	// differ, as in a deployment. The replica watches their common prefix, and retries a key whose
	// Start or Work fails after a delay that doubles from a second to a TTL.
	Keys []string
	// Holder configures the leases. Renewal must be automatic.
	Holder holder.Config
	// Start initializes state, a zero T, once per epoch and before any caller uses it. If it fails,
	// the lease is released without a call to Stop, and callers get its error for the next second.
	// If the key is at fault rather than the replica, wrap [ErrRefused].
	Start Hook[T]
	// Work runs in the background while a started key is held, and again if its lease resumes. It has no
	// timeout. It must return when ctx ends, at the fence or with [ErrStopping]. If it returns earlier, the
	// key is stopped and released, and this replica backs off for at least a second.
	Work Hook[T]
	// Stop runs once after each successful start, when the last caller is done and before the lease is
	// released. If the lease was lost, ctx has already ended, and the key may have another owner.
	Stop Hook[T]
	// HookTimeout limits the contexts of Start and Stop. Zero means 30 s.
	HookTimeout time.Duration
	// IdleTimeout is how long an unlisted key is kept without a caller. Zero means 5 min, or no limit
	// with NoBalance, because the next caller could start the key on another replica.
	IdleTimeout time.Duration
	// DrainTimeout is how long a move waits for the callers of a key, before it cancels their
	// [Route.Context]. The key admits new callers meanwhile. Zero means [DefaultDrainTimeout].
	DrainTimeout time.Duration
	// MaxKeys limits the keys that the replica holds, including those that are starting or stopping.
	// At the limit, a new key displaces the key that has been idle longest. Zero means 10,000 plus
	// the length of Keys.
	MaxKeys int
	// NoBalance keeps the replica from moving its keys for balance, for state that exists only in its
	// memory. Free keys still start where there are few. Set it on all replicas.
	NoBalance bool
}

func (c Config[T]) validate(token supervisorToken) error {
	keys := c.withDefaults().Holder
	keys.Attributes = token.mark(keys.Attributes)
	faults := []error{keys.Validate(), lease.ValidatePrefix(c.Service)}
	_, reserved := c.Holder.Attributes[AddressAttribute]
	_, supervised := c.Holder.Attributes[SupervisorAttribute]
	for _, f := range []struct {
		wrong                 bool
		field, problem, limit string
	}{
		{len(c.Address)+len(c.Keys) == 0 || len(c.Address) > maxAddressBytes, "address", fmt.Sprintf("has %d bytes", len(c.Address)), fmt.Sprintf("1 to %d bytes", maxAddressBytes)},
		{len(c.Service) > maxServiceBytes, "service", fmt.Sprintf("has %d bytes", len(c.Service)), fmt.Sprintf("at most %d bytes", maxServiceBytes)},
		{len(c.Keys) > maxListedKeys, "keys", fmt.Sprintf("has %d keys", len(c.Keys)), fmt.Sprintf("at most %d keys", maxListedKeys)},
		{reserved, "attributes", fmt.Sprintf("has %q", AddressAttribute), "free of that reserved name"},
		{supervised, "attributes", fmt.Sprintf("has %q", SupervisorAttribute), "free of that reserved name"},
		{c.Holder.Renewal == holder.Manual, "renewal", "is manual", "automatic, because the replica manages its leases"},
	} {
		if f.wrong {
			faults = append(faults, &lease.InvalidError{Field: f.field, Problem: f.problem, Limit: f.limit})
		}
	}
	if i := slices.IndexFunc(c.Keys, func(key string) bool { return lease.ValidateKey(key) != nil }); i >= 0 {
		faults = append(faults, fmt.Errorf("keys[%d]: %w", i, lease.ValidateKey(c.Keys[i])))
	}
	return errors.Join(append(faults,
		notNegative("hook_timeout", c.HookTimeout), notNegative("idle_timeout", c.IdleTimeout),
		notNegative("drain_timeout", c.DrainTimeout), notNegative("max_keys", c.MaxKeys))...)
}

func notNegative[N int | time.Duration](field string, n N) error {
	if n < 0 {
		return &lease.InvalidError{Field: field, Problem: fmt.Sprintf("%v is negative", n), Limit: "0 or more"}
	}
	return nil
}

func (c Config[T]) withDefaults() Config[T] {
	c.HookTimeout = cmp.Or(c.HookTimeout, 30*time.Second)
	if c.NoBalance && c.IdleTimeout == 0 {
		c.IdleTimeout = math.MaxInt64
	}
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 5*time.Minute)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, DefaultDrainTimeout)
	c.MaxKeys = cmp.Or(c.MaxKeys, 10_000+len(c.Keys))
	c.Service, c.Keys = cmp.Or(c.Service, programName()), slices.Clone(c.Keys)
	c.Holder.TTL = cmp.Or(c.Holder.TTL, holder.DefaultTTL)
	if c.Address != "" {
		attributes := map[string]string{AddressAttribute: c.Address}
		maps.Copy(attributes, c.Holder.Attributes)
		c.Holder.Attributes = attributes
	}
	return c
}

// supervisorToken is empty if no supervisor watches this process.
type supervisorToken string

func connectSupervisor() (supervisorToken, error) {
	address := os.Getenv(SupervisorVariable)
	if address == "" {
		return "", nil
	}
	token, err := lifeline.Connect(address)
	return supervisorToken(token), err
}

// mark returns attributes plus the token.
func (token supervisorToken) mark(attributes map[string]string) map[string]string {
	if token == "" {
		return attributes
	}
	marked := map[string]string{SupervisorAttribute: string(token)}
	maps.Copy(marked, attributes)
	return marked
}

// programName returns a name that differs between programs, but not between versions of one.
func programName() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Path != "" && info.Path != "command-line-arguments" {
		return info.Path
	}
	return filepath.Base(os.Args[0])
}
