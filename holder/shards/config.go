package shards

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Store is the lease store that the replicas share: usually a client.Client, or a leasetest.Memory
// in tests.
type Store interface {
	lease.Store
	lease.Watcher
}

// Config configures one replica. All replicas of a service use the same MemberPrefix and Keys, and
// a different Member. [New] validates it.
type Config struct {
	// Holder configures the replica's leases, including its membership lease. Renewal must be
	// automatic. The reserved attribute "shards-keys", a hash of Keys, is added to its Attributes.
	Holder holder.Config
	// MemberPrefix is the key prefix of the membership leases, such as "orders/members/". It is
	// required, and no other keys may use it.
	MemberPrefix string
	// Member is this replica's name. It defaults to Holder.Owner. Use stable names, such as
	// StatefulSet pod names: every name leaves a record in the store, and a returning name gets its
	// previous keys. A second process with the same name owns no keys until the first is gone.
	Member string
	// Keys lists the 1 to [MaxKeys] distinct keys to distribute, in any order. Replicas with
	// different lists form separate groups; each distributes its own list and waits for keys that
	// the other holds. You can therefore change the list with a rolling deployment.
	Keys []string
	// Work runs for each key that this replica owns, and should run until its context ends; see
	// [holder.Work]. If it returns early, the key is released and reacquired after a backoff of up
	// to 10 s. The context's cause is a [*MovedError] if the key is reassigned, a
	// [*lease.FencedError] if the lease is not held, and another error if the replica is stopping.
	Work holder.Work
	// Options are passed to [holder.Holder.Run] for each key, for example
	// [holder.WithHardDeadline]. [holder.WithReacquire] is implied.
	// [holder.WithWaitObserver] is ignored; use [Shards.Status] instead.
	Options []holder.RunOption
	// MaxMoves limits how many keys this replica hands off concurrently. Zero means 10. It does not
	// apply at shutdown.
	MaxMoves int
	// JoinDelay is how long to wait after a member joins before reassigning keys, so that replicas
	// starting together cause a single rebalance. Zero means a tenth of the TTL. Departures take
	// effect immediately.
	JoinDelay time.Duration
}

const (
	// MaxKeys is the maximum length of [Config.Keys].
	MaxKeys = 100_000
	// keysAttribute is the attribute that holds the key set's ID.
	keysAttribute = "shards-keys"

	defaultMaxMoves = 10
)

// validate returns the problems in c, joined. Defaults must already be applied.
func (c Config) validate() error {
	faults := []error{lease.ValidatePrefix(c.MemberPrefix), lease.ValidateKey(c.MemberPrefix + c.Member), c.validateKeys()}
	for _, f := range []struct {
		wrong                 bool
		field, problem, limit string
	}{
		{c.MemberPrefix == "", "member_prefix", "is empty", fmt.Sprintf("a prefix of 1 to %d bytes", lease.MaxKeyBytes)},
		{strings.TrimSpace(c.Member) == "", "member", "is blank", "a name unique to this replica"},
		{c.Work == nil, "work", "is nil", "a function"},
		{c.MaxMoves < 0, "max_moves", fmt.Sprintf("%d is negative", c.MaxMoves), "0 or more"},
		{c.JoinDelay < 0, "join_delay", fmt.Sprintf("%v is negative", c.JoinDelay), "0 or more"},
	} {
		if f.wrong {
			faults = append(faults, &lease.InvalidError{Field: f.field, Problem: f.problem, Limit: f.limit})
		}
	}
	return errors.Join(faults...)
}

func (c Config) validateKeys() error {
	if n := len(c.Keys); n < 1 || n > MaxKeys {
		return &lease.InvalidError{Field: "keys", Problem: fmt.Sprintf("has %d keys", n), Limit: fmt.Sprintf("1 to %d", MaxKeys)}
	}
	seen := make(map[string]struct{}, len(c.Keys))
	for _, key := range c.Keys {
		if err := lease.ValidateKey(key); err != nil {
			return err
		}
		if _, twice := seen[key]; twice {
			return &lease.InvalidError{Field: "keys", Problem: fmt.Sprintf("has %q twice", key), Limit: "distinct keys"}
		}
		if c.MemberPrefix != "" && strings.HasPrefix(key, c.MemberPrefix) {
			return &lease.InvalidError{Field: "keys", Problem: fmt.Sprintf("has %q, which begins with the member prefix", key), Limit: fmt.Sprintf("keys that do not begin with %q", c.MemberPrefix)}
		}
		seen[key] = struct{}{}
	}
	return nil
}

// withDefaults returns c with defaults applied, and with its options copied.
func (c Config) withDefaults() Config {
	if c.Holder.Owner == "" {
		c.Holder.Owner = holder.DefaultOwner()
	}
	if c.Member == "" {
		c.Member = c.Holder.Owner
	}
	if c.MaxMoves == 0 {
		c.MaxMoves = defaultMaxMoves
	}
	if c.JoinDelay == 0 {
		c.JoinDelay = cmp.Or(c.Holder.TTL, holder.DefaultTTL) / 10
	}
	c.Options = append(slices.Clone(c.Options), holder.WithReacquire())
	return c
}
