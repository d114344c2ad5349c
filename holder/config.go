package holder

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// DefaultTTL is the default of [Config.TTL].
const DefaultTTL = 10 * time.Second

const minRenewInterval = 10 * time.Millisecond

// DefaultOwner returns a new, unique owner name of the form HOST:PID:RANDOM.
func DefaultOwner() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown" // informational only
	}
	return fmt.Sprintf("%.200s:%d:%s", host, os.Getpid(), rand.Text()[:8])
}

// Config configures a [Holder]. The zero value selects the defaults. [New] validates it.
type Config struct {
	// Owner identifies this process to operators and other clients. It must be at most 256 bytes and
	// not blank; empty means [DefaultOwner]. Processes that share a name still exclude each other,
	// but cannot be told apart.
	Owner string
	// TTL is how long a lease lasts without a renewal, in whole milliseconds from 100 ms to 24 h.
	// If this process dies, its keys become free after the TTL. If the store is unreachable for TTL
	// minus Margin, its leases are fenced. A cluster failover takes up to 3 s, so 10 s is a good
	// value; below 5 s, a failover can fence leases. Zero means [DefaultTTL].
	TTL time.Duration
	// Margin is how long before expiry the holder fences a lease. It must be less than TTL; zero
	// means TTL/5. It must cover the time that your work takes to stop, plus clock drift over one
	// TTL.
	Margin time.Duration
	// RenewInterval is the longest time between automatic renewals, from 10 ms to TTL/3; zero means
	// TTL/3. Leases stay held through an outage of about TTL minus Margin minus RenewInterval, so a
	// shorter interval allows a shorter TTL, at the price of more requests to the cluster.
	RenewInterval time.Duration
	// Renewal selects [Automatic] (the default) or [Manual] renewal.
	Renewal Renewal
	// Attributes is optional metadata stored with each lease, such as this process's address. The
	// limit is 32 pairs and 4 KiB.
	Attributes map[string]string
	// Clock measures the leases. Nil means [NewClock]. In a testing/synctest bubble, use
	// [lease.NewSystemClock], which follows the bubble's fake time.
	Clock lease.Clock
	// Logger receives lease state changes and outage warnings. If it is nil, warnings go to
	// [slog.Default]. To disable logging, use [slog.DiscardHandler].
	//
	// An outage is logged after about 5 s, then at growing intervals, and when it ends. If many
	// leases are fenced together, the holder logs the first and a final summary, and the rest at
	// debug level.
	//
	// Records pass through a bounded queue, so a blocked logger never delays fencing or renewals.
	// When the queue is full, records are dropped and a warning reports how many. [Holder.Close]
	// and [Holder.Shutdown] flush it.
	Logger *slog.Logger
	// OnChange, if not nil, is called for every state change of every lease, sequentially and in
	// order, on a dedicated goroutine. It may use the leases, but must not close the holder.
	//
	// A slow callback delays only later callbacks. If more than 10,000 changes are pending, it
	// receives only the latest change of each lease, and none for leases that began and ended in
	// the meantime.
	OnChange func(Change)
}

// Renewal selects how the leases of a [Holder] are renewed.
type Renewal uint8

const (
	// Automatic renews leases in the background for as long as the process runs, even if its work
	// hangs.
	Automatic Renewal = iota
	// Manual ties a lease to the progress of its work, which must call [Lease.Renew] at least every
	// third of the TTL. Otherwise the lease is fenced at its deadline, and expires. Release leases
	// that you stop renewing: the holder does not detect that the store has ended them.
	Manual
)

// Validate returns the problems in c as joined [*lease.InvalidError] values, or nil.
func (c Config) Validate() error {
	c = c.withDefaults()
	// The store's limits on the owner, TTL and attributes are checked by validating a sample request.
	request := lease.AcquireRequest{Key: "any", Owner: c.Owner, TTL: c.TTL, Attributes: c.Attributes}
	faults := []error{protocol.MutationOf(request).Validate()}
	if c.Margin < 0 || c.Margin >= c.TTL {
		faults = append(faults, &lease.InvalidError{
			Field:   "margin",
			Problem: fmt.Sprintf("%v leaves no usable time", c.Margin),
			Limit:   fmt.Sprintf("0 or more and less than the ttl of %v", c.TTL),
		})
	}

	if c.RenewInterval != 0 && (c.RenewInterval < minRenewInterval || c.RenewInterval > c.TTL/3) {
		faults = append(faults, &lease.InvalidError{
			Field:   "renew_interval",
			Problem: fmt.Sprintf("is %v", c.RenewInterval),
			Limit:   fmt.Sprintf("0, or %v to a third of the ttl of %v", minRenewInterval, c.TTL),
		})
	}
	if c.Renewal > Manual {
		faults = append(faults, &lease.InvalidError{
			Field:   "renewal",
			Problem: fmt.Sprintf("is %d", c.Renewal),
			Limit:   "Automatic or Manual",
		})
	}
	return errors.Join(faults...)
}

// withDefaults returns a copy of c with the defaults filled in.
func (c Config) withDefaults() Config {
	if c.Owner == "" {
		c.Owner = DefaultOwner()
	}
	c.TTL = cmp.Or(c.TTL, DefaultTTL)
	if c.Margin == 0 {
		c.Margin = c.TTL / 5
	}
	c.Attributes = maps.Clone(c.Attributes)
	if c.Clock == nil {
		c.Clock = NewClock()
	}
	return c
}

func (c Config) timing() core.Timing {
	return core.Timing{TTL: c.TTL, Margin: c.Margin, RenewInterval: c.RenewInterval}
}
