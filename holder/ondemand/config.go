package ondemand

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

const (
	// AddressAttribute is the reserved lease attribute that holds [Config.Address]. Every client with
	// permission to acquire a key can set it, and so attract the requests for that key.
	AddressAttribute = "address"
	// MaxAddressAge is how long other replicas keep returning an address from their caches after its
	// replica has released its last key.
	MaxAddressAge = time.Second

	maxAddressBytes = 512
)

// Hook starts or stops the state of a key for one epoch. Hooks of different keys run concurrently.
// ctx ends at the fence, after [Config.HookTimeout], or when the hook returns. Errors are logged,
// and a panic counts as an error.
type Hook[T any] func(ctx context.Context, l *holder.Lease, state *T) error

// Config configures a [Replica] that keeps a T for each key that it owns. Only Address is required.
type Config[T any] struct {
	// Address is where other replicas reach this one, in 1 to 512 bytes. It must be unique among
	// running replicas.
	Address string
	// Holder configures the leases. Renewal must be automatic.
	Holder holder.Config
	// Start initializes state, a zero T, once per epoch and before any caller uses it. If it fails,
	// the lease is released without a call to Stop, and callers get its error for the next second.
	Start Hook[T]
	// Stop runs once after each successful start, when the last caller is done and before the lease is
	// released. If the lease was lost, ctx has already ended, and the key may have another owner.
	Stop Hook[T]
	// HookTimeout limits the context of each hook. Zero means 30 s.
	HookTimeout time.Duration
	// IdleTimeout is how long a key is kept without a caller. Zero means 5 min.
	IdleTimeout time.Duration
	// DrainTimeout is how long [Replica.Drain] and [Replica.Shutdown] let callers finish before they
	// cancel [Route.Context]. Zero means 5 s.
	DrainTimeout time.Duration
	// MaxKeys limits the keys that the replica holds, including those that are starting or stopping.
	// At the limit, a new key displaces the key that has been idle longest. Zero means 10,000.
	MaxKeys int
}

func (c Config[T]) validate() error {
	var faults []error
	if n := len(c.Address); n < 1 || n > maxAddressBytes {
		faults = append(faults, &lease.InvalidError{Field: "address", Problem: fmt.Sprintf("has %d bytes", n), Limit: fmt.Sprintf("1 to %d bytes", maxAddressBytes)})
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
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 5*time.Minute)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, 5*time.Second)
	c.MaxKeys = cmp.Or(c.MaxKeys, 10_000)
	return c
}
