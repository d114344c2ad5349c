package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/protocol"
)

// This file parses and looks up the "quotas" section of a policy. Other packages enforce the limits. A quota
// applies either to each of some identities, or to all keys with a prefix:
//
//	quotas:
//	  - {identities: ["*"], requests_per_second: 100, watches: 10}
//	  - {identities: [dashboard], watches: 500}
//	  - {prefix: orders/, keys: 10000}
//
// Here, dashboard gets 500 watches from its own entry, and 100 requests per second from the general one.

// IdentityQuota has the limits of one identity. A limit of 0 is no limit.
type IdentityQuota struct {
	// RequestsPerSecond and Burst are the refill rate and the size of a token bucket.
	RequestsPerSecond, Burst   int
	Waiters, Watches, Sessions int
}

// IdentityQuota returns the limits of identity. Each comes from the most specific matching pattern
// that has that limit.
func (p *Policy) IdentityQuota(identity string) IdentityQuota {
	var q IdentityQuota
	// The most specific entry comes first, and cmp.Or keeps the first value that is not 0.
	for _, e := range p.quotas.identities {
		if e.pattern.matches(identity) {
			q.RequestsPerSecond = cmp.Or(q.RequestsPerSecond, e.RequestsPerSecond)
			q.Burst = cmp.Or(q.Burst, e.Burst)
			q.Waiters = cmp.Or(q.Waiters, e.Waiters)
			q.Watches = cmp.Or(q.Watches, e.Watches)
			q.Sessions = cmp.Or(q.Sessions, e.Sessions)
		}
	}
	return q
}

// PrefixQuota returns the quota that covers key, or nil. The caller must not change it.
func (p *Policy) PrefixQuota(key string) *protocol.PrefixQuota {
	for _, q := range p.quotas.prefixes {
		if strings.HasPrefix(key, q.Prefix) {
			return q
		}
	}
	return nil
}

// KeyQuotas returns the quotas that limit the number of keys.
func (p *Policy) KeyQuotas() []protocol.PrefixQuota {
	var limited []protocol.PrefixQuota
	for _, q := range p.quotas.prefixes {
		if q.Keys > 0 {
			limited = append(limited, *q)
		}
	}
	return limited
}

type quotas struct {
	identities []patternQuota          // the most specific first
	prefixes   []*protocol.PrefixQuota // they do not overlap
}

type patternQuota struct {
	pattern pattern
	IdentityQuota
}

// specificity ranks patterns that match the same name: the name itself, then longer prefixes.
func (p pattern) specificity() int {
	if prefix, ok := strings.CutSuffix(string(p), "*"); ok {
		return len(prefix)
	}
	return len(p) + 1 // so that "a" ranks above "a*"
}

// quotaEntry is a quota in the policy file. A limit that is omitted is nil.
type quotaEntry struct {
	Line              line
	Identities        []pattern `yaml:"identities"`
	RequestsPerSecond *int      `yaml:"requests_per_second"`
	Burst             *int      `yaml:"burst"`
	Waiters           *int      `yaml:"waiters"`
	Watches           *int      `yaml:"watches"`
	Sessions          *int      `yaml:"sessions"`
	Prefix            string    `yaml:"prefix"`
	Keys              *int      `yaml:"keys"`
	AttributeBytes    *int      `yaml:"attribute_bytes"`
}

func parseQuotas(entries []quotaEntry) (quotas, error) {
	var q quotas
	for _, e := range entries {
		if err := q.add(e); err != nil {
			return quotas{}, e.Line.errorf("%w", err)
		}
	}
	slices.SortFunc(q.identities, func(a, b patternQuota) int {
		return b.pattern.specificity() - a.pattern.specificity()
	})
	return q, nil
}

// add validates e, and adds it as a quota of identities or of a prefix.
func (q *quotas) add(e quotaEntry) error {
	identityLimits := []*int{e.RequestsPerSecond, e.Burst, e.Waiters, e.Watches, e.Sessions}
	prefixLimits := []*int{e.Keys, e.AttributeBytes}
	for _, limit := range slices.Concat(identityLimits, prefixLimits) {
		if limit != nil && *limit < 1 {
			return fmt.Errorf("the quota has a limit of %d: it must be at least 1", *limit)
		}
	}

	if e.Burst != nil && e.RequestsPerSecond == nil {
		return errors.New("the quota has a burst without requests_per_second")
	}

	onlyIdentities := len(e.Identities) > 0 && e.Prefix == ""
	onlyPrefix := e.Prefix != "" && len(e.Identities) == 0
	switch {
	case onlyIdentities && anySet(identityLimits) && !anySet(prefixLimits):
		return q.addIdentities(e)
	case onlyPrefix && anySet(prefixLimits) && !anySet(identityLimits):
		return q.addPrefix(e)
	default:
		return errors.New("a quota has either identities with requests_per_second, waiters, watches or sessions, " +
			"or a prefix with keys or attribute_bytes")
	}
}

func anySet(limits []*int) bool {
	return slices.ContainsFunc(limits, func(limit *int) bool { return limit != nil })
}

func (q *quotas) addIdentities(e quotaEntry) error {
	for _, p := range e.Identities {
		if err := p.validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(q.identities, func(other patternQuota) bool { return other.pattern == p }) {
			return fmt.Errorf("%q already has a quota", string(p))
		}
		q.identities = append(q.identities, patternQuota{p, IdentityQuota{
			RequestsPerSecond: orZero(e.RequestsPerSecond),
			Burst:             orZero(cmp.Or(e.Burst, e.RequestsPerSecond)),
			Waiters:           orZero(e.Waiters),
			Watches:           orZero(e.Watches),
			Sessions:          orZero(e.Sessions),
		}})
	}
	return nil
}

func (q *quotas) addPrefix(e quotaEntry) error {
	if strings.Contains(e.Prefix, "*") || strings.Contains(e.Prefix, identityName) {
		return fmt.Errorf(`the prefix %q must be literal, without "*" or %q`, e.Prefix, identityName)
	}
	if err := protocol.ValidateKey(e.Prefix); err != nil {
		return fmt.Errorf("no key can have the prefix: %w", err)
	}

	for _, other := range q.prefixes {
		if prefixesOverlap(e.Prefix, other.Prefix) {
			return fmt.Errorf("the prefix %q overlaps %q: a key can have only one quota", e.Prefix, other.Prefix)
		}
	}

	q.prefixes = append(q.prefixes, &protocol.PrefixQuota{
		Prefix:         e.Prefix,
		Keys:           uint64(orZero(e.Keys)),
		AttributeBytes: uint64(orZero(e.AttributeBytes)),
	})
	return nil
}

func orZero(limit *int) int {
	if limit == nil {
		return 0
	}
	return *limit
}
