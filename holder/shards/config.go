package shards

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Store is what the replicas have in common: a client of package client, or any other store that can
// be watched, such as the one in memory of package leasetest in a test.
type Store interface {
	lease.Store
	lease.Watcher
}

// Config is what a replica is told. All replicas of a service have the same Members and
// Keys, and each a Member of its own. [New] checks it.
type Config struct {
	// Holder is about the leases of this replica, that of its membership among them: see
	// [holder.Config]. Its Attributes are told to whoever finds a key held; one more, the
	// id of the list of keys, goes with them.
	Holder holder.Config
	// MemberPrefix is the key prefix of the membership leases, such as "orders/members/". It is
	// required, and no other keys may use it.
	MemberPrefix string
	// Member is this replica's name among the members; empty stands for Holder.Owner. Names
	// have to recur, as the ordinal of a pod does: the store keeps Members + Member for
	// good, and a name that comes back has the share that it had. A second process with
	// the same name waits until the first is gone, and has no keys meanwhile.
	Member string
	// Keys is what is divided: 1 to [MaxKeys] different keys, in any order. Replicas with
	// another list do not count as members; each of the two groups divides its own list,
	// and they wait for each other's keys. So a new list can be rolled out one replica at
	// a time.
	Keys []string
	// Work is what runs under each key of this replica's share: see [holder.Work]. It goes
	// on until its context ends: when it returns before, its key is released, and acquired
	// anew after a pause of up to 10 s. The cause of the context's end is a [*MovedError]
	// if the key goes to another replica, a [*lease.FencedError] if the lease is not held,
	// and anything else if the replica stops.
	Work holder.Work
	// Options are those of [holder.Holder.Run] for each key, such as
	// [holder.WithHardDeadline]. Contending again is understood.
	Options []holder.RunOption
	// MaxMoves is how many works may be stopping at a time because their keys go to
	// another replica. 0 stands for 10. It does not bound the works that stop because the
	// replica does.
	MaxMoves int
	// JoinDelay is for how long the first of several new members is not counted, so that
	// replicas which start together are counted together, and no key moves twice. 0
	// stands for a tenth of the ttl. Who has gone is not counted from the moment on that
	// it is known.
	JoinDelay time.Duration
}

const (
	// MaxKeys is how many keys can be divided.
	MaxKeys = 100_000
	// keysAttribute is the attribute with the id of the list of keys.
	keysAttribute = "shards-keys"

	defaultMaxMoves = 10
)

// validate returns every fault of c, which has its defaults, joined, or nil.
func (c Config) validate() error {
	faults := []error{c.Holder.Validate(), lease.ValidatePrefix(c.MemberPrefix), lease.ValidateKey(c.MemberPrefix + c.Member), c.validateKeys()}
	for _, f := range []struct {
		wrong                 bool
		field, problem, limit string
	}{
		{c.MemberPrefix == "", "member_prefix", "is empty", fmt.Sprintf("a prefix of 1 to %d bytes", lease.MaxKeyBytes)},
		{strings.TrimSpace(c.Member) == "", "member", "is blank", "a name unique to this replica"},
		{c.Work == nil, "work", "is nil", "a function"},
		{c.Holder.Attributes[keysAttribute] != "", "attributes", fmt.Sprintf("has %q", keysAttribute), "free of that reserved name"},
		{c.Holder.Renewal != holder.Automatic, "renewal", "is manual", "automatic, so that the replica keeps its membership"},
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

// withDefaults returns c with what was left out filled in, and nothing shared.
func (c Config) withDefaults() Config {
	if c.Member == "" {
		c.Member = c.Holder.Owner
	}
	if c.MaxMoves == 0 {
		c.MaxMoves = defaultMaxMoves
	}
	if c.JoinDelay == 0 {
		c.JoinDelay = c.Holder.TTL / 10
	}
	c.Options = append(slices.Clone(c.Options), holder.WithReacquire())
	attributes := map[string]string{}
	maps.Copy(attributes, c.Holder.Attributes)
	c.Holder.Attributes = attributes
	return c
}
