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
	"github.com/leasenode/leasenode/internal/base/failback"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/protocol/roster"
	"github.com/leasenode/leasenode/lease"
)

const (
	// AddressAttribute is the reserved lease attribute that holds [Config.Address]. Every client with
	// permission to acquire a key can set it, and so attract the requests for that key.
	AddressAttribute = "address"
	// MemberPrefix begins the keys of membership leases, by which replicas announce themselves to each other. See
	// [Config.Service].
	MemberPrefix = roster.Prefix
	// MaxAddressAge is how long other replicas keep returning an address from their caches after its
	// replica has released its last key.
	MaxAddressAge = time.Second
	// DefaultDrainTimeout is the default of [Config.DrainTimeout].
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
// concurrently. ctx ends when the lease is no longer held, at the hook's timeout if it has one, or when
// the hook returns. Errors are logged, and a panic counts as an error.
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
	// The names are shared by the whole cluster, whatever the Service, so give them a prefix such as "mail/".
	Keys []string
	// Priority, from 0 to 100, attracts Keys: a replica hands them over to a peer with a higher priority that has been
	// healthy for 10 s, even with NoBalance. It waits longer after a handover that has not lasted. Any replica can still
	// take a free key; see the package comment. It must be 0 without Keys.
	Priority int
	// Holder configures the leases. Renewal must be automatic.
	Holder holder.Config
	// Prepare does slow work for a key that a peer has offered, such as filling a cache, while that peer still serves
	// it. It has no lease, and is only an optimization: a key can start without it, and need not start after it. It
	// runs concurrently for up to hundreds of keys. It must return promptly when ctx ends, because Start waits for it.
	// That happens after DrainTimeout, or earlier if the move is canceled or cannot wait; see the package comment.
	// A panic is logged, and the move continues.
	Prepare func(ctx context.Context, key string)
	// Start initializes state, a zero T, once per epoch and before any caller uses it. If it fails,
	// the lease is released without a call to Stop, and callers get its error for the next second.
	// If the key is at fault rather than the replica, wrap [ErrRefused]. If this replica has no room for the key, wrap a
	// [*lease.ExhaustedError], and a peer is asked to start it.
	Start Hook[T]
	// Work runs in the background after Start, without a timeout. It must return when ctx ends: when the lease
	// is no longer held, or with [ErrStopping]. If a late renewal resumes the lease, Work runs again.
	//
	// Returning an error is what moves a key off a faulty replica: if Work returns before ctx ends, the key is released,
	// and this replica leaves it to its peers for at least a second. Work that logs an error and goes on keeps the key,
	// and so does work that hangs. So give each step a timeout, and return its error.
	Work Hook[T]
	// Stop runs once after each successful start, when the last caller is done and before the lease is
	// released. If the lease was lost, ctx has already ended, and the key may have another owner.
	Stop Hook[T]
	// HookTimeout limits the contexts of Start and Stop. Zero means 30 s.
	HookTimeout time.Duration
	// IdleTimeout is how long a key is kept without a caller, unless it is in Keys. Zero means 5 min. With
	// NoBalance, zero means no limit, because the next caller could start the key on another replica.
	IdleTimeout time.Duration
	// DrainTimeout is how long a key that moves to another replica waits for its callers, before it cancels their
	// [Route.Context]. The key admits new callers meanwhile, but may hold them back near the end. A move that nobody
	// needs can wait longer; see the package comment. Zero means [DefaultDrainTimeout].
	DrainTimeout time.Duration
	// MaxKeys limits the keys that the replica holds, including those that are starting or stopping.
	// At the limit, a new key displaces the key that has been idle longest. Zero means 10,000 plus
	// the length of Keys.
	MaxKeys int
	// SpareKeys, if positive, keeps keys that strangers invent from displacing real ones. A key that is not in Keys is
	// then provisional until [Route.Approve]. It stops after 5 s without a caller, plus the time that Start took. On a
	// full replica, it takes one of this many places beyond MaxKeys, or that of another provisional key. It displaces an
	// approved key only when it is approved itself. Approval lasts through moves, until the key stops.
	SpareKeys int
	// NoBalance keeps the replica from moving its keys for balance, for state that exists only in its
	// memory. Free keys still start where there are few. Set it on all replicas.
	NoBalance bool
	// StopWhenFenced stops a key as soon as it is fenced, instead of waiting for its lease to resume. Set it if Stop is
	// the only way to halt the work on a key, as when another process does that work. The key starts here again
	// when the cluster is back, unless another replica has taken it.
	StopWhenFenced bool
	// Lifetime, if not nil, ends when the hooks lose control of the work on the keys, as when the process that does it
	// hangs. The replica then abandons all keys: it cuts their callers and calls Stop, but keeps their leases, and from
	// then on only resolves the keys of its peers. If you learn that the work has ended, release the leases with
	// [Replica.Shutdown]. Otherwise, first close [Replica.Holder], so that they expire.
	Lifetime context.Context
}

// validate returns all problems of c.
func (c Config[T]) validate() error {
	faults := []error{c.withDefaults().Holder.Validate(), protocol.ValidatePrefix(c.Service)}
	invalid := func(field, problem, limit string) {
		faults = append(faults, &lease.InvalidError{Field: field, Problem: problem, Limit: limit})
	}

	addressMissing := c.Address == "" && len(c.Keys) == 0
	if addressMissing || len(c.Address) > maxAddressBytes {
		invalid("address", fmt.Sprintf("has %d bytes", len(c.Address)), fmt.Sprintf("1 to %d bytes", maxAddressBytes))
	}
	if len(c.Service) > maxServiceBytes {
		invalid("service", fmt.Sprintf("has %d bytes", len(c.Service)), fmt.Sprintf("at most %d bytes", maxServiceBytes))
	}
	if len(c.Keys) > maxListedKeys {
		invalid("keys", fmt.Sprintf("has %d keys", len(c.Keys)), fmt.Sprintf("at most %d keys", maxListedKeys))
	}
	if c.Priority < 0 || c.Priority > failback.MaxPriority {
		invalid("priority", fmt.Sprintf("is %d", c.Priority), fmt.Sprintf("0 to %d", failback.MaxPriority))
	} else if c.Priority > 0 && len(c.Keys) == 0 {
		invalid("priority", fmt.Sprintf("is %d", c.Priority), "0 without Keys, because other keys are placed by count")
	}

	if _, ok := c.Holder.Attributes[AddressAttribute]; ok {
		invalid("attributes", fmt.Sprintf("has %q", AddressAttribute), "free of that reserved name")
	}
	if c.Holder.Renewal == holder.Manual {
		invalid("renewal", "is manual", "automatic, because the replica manages its leases")
	}

	faults = append(faults,
		validateKeys(c.Keys),
		notNegative("hook_timeout", c.HookTimeout),
		notNegative("idle_timeout", c.IdleTimeout),
		notNegative("drain_timeout", c.DrainTimeout),
		notNegative("max_keys", c.MaxKeys),
		notNegative("spare_keys", c.SpareKeys),
	)
	return errors.Join(faults...)
}

// validateKeys reports only the first invalid key, because the list can be long.
func validateKeys(keys []string) error {
	for i, key := range keys {
		if err := protocol.ValidateKey(key); err != nil {
			return fmt.Errorf("keys[%d]: %w", i, err)
		}
	}
	return nil
}

func notNegative[N int | time.Duration](field string, n N) error {
	if n < 0 {
		return &lease.InvalidError{Field: field, Problem: fmt.Sprintf("%v is negative", n), Limit: "0 or more"}
	}
	return nil
}

func (c Config[T]) withDefaults() Config[T] {
	if c.Lifetime == nil {
		c.Lifetime = context.Background()
	}
	c.HookTimeout = cmp.Or(c.HookTimeout, 30*time.Second)
	if c.NoBalance && c.IdleTimeout == 0 {
		c.IdleTimeout = math.MaxInt64 // no limit
	}
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 5*time.Minute)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, DefaultDrainTimeout)
	c.MaxKeys = cmp.Or(c.MaxKeys, 10_000+len(c.Keys))
	c.Service = cmp.Or(c.Service, programName())
	c.Keys = slices.Clone(c.Keys)
	c.Holder.TTL = cmp.Or(c.Holder.TTL, holder.DefaultTTL)
	if c.Address != "" {
		attributes := map[string]string{AddressAttribute: c.Address}
		maps.Copy(attributes, c.Holder.Attributes)
		c.Holder.Attributes = attributes
	}
	return c
}

// programName returns a name that differs between programs, but not between versions of one.
func programName() string {
	// Every program that is built from a list of files, as by "go run main.go", has the same placeholder path.
	if info, ok := debug.ReadBuildInfo(); ok && info.Path != "" && info.Path != "command-line-arguments" {
		return info.Path
	}
	return filepath.Base(os.Args[0])
}
