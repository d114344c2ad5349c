// Package access authorizes clients against a YAML policy. Each rule grants permissions on keys to
// identities. Anything else is denied:
//
//	rules:
//	  - identities: ["spiffe://example.org/orders/*"]
//	    permissions: [hold, read]
//	    keys: ["orders/*"]
//	  - identities: [worker-1, worker-2]
//	    permissions: [hold]
//	    keys: ["jobs/*"]
//	    owner: "{identity}"
//	  - identities: [operator]
//	    permissions: [read, admin]
//	    keys: ["*"]
//	tokens:
//	  - identity: operator
//	    sha256: 2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae
//
// An identity comes from the client's certificate, or else from its token. The policy stores only
// token hashes. The package does not depend on TLS or gRPC: servers extract the [Credentials] and
// call [Policy.Check].
package access

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// Permission is what a rule grants.
type Permission string

// The permissions.
const (
	// Read allows reading records, histories and wait queues, and watching.
	Read Permission = "read"
	// Hold allows acquiring, renewing and releasing.
	Hold Permission = "hold"
	// Forget allows declaring the state up to an epoch erased.
	Forget Permission = "forget"
	// Evict allows evicting leases and retiring keys.
	Evict Permission = "evict"
	// Admin allows membership and settings changes, profiling, backup and restore. It is
	// cluster-wide.
	Admin Permission = "admin"
	// Metrics allows reading a node's metrics. It is cluster-wide.
	Metrics Permission = "metrics"
)

func permissions() []Permission { return []Permission{Read, Hold, Forget, Evict, Admin, Metrics} }

// needsKeys reports whether r applies to keys instead of the whole cluster.
func (r Permission) needsKeys() bool { return r != Admin && r != Metrics }

// hasOwner reports whether requests that need r name an owner.
func (r Permission) hasOwner() bool { return r == Hold || r == Forget }

// Validate returns an error if r is unknown.
func (r Permission) Validate() error {
	if !slices.Contains(permissions(), r) {
		return fmt.Errorf("the permission %q is unknown: it must be one of %v", r, permissions())
	}
	return nil
}

// Credentials are a client's certificate or token. The certificate takes precedence.
type Credentials struct {
	// Certificate is the identity in the certificate; empty without one.
	Certificate string
	Token       string
	resolved    string // the identity, if [Policy.Resolve] has cached it
}

// Requirement is the permission that a call needs. The zero value requires only authentication.
type Requirement struct {
	Permission Permission
	// Key is the key of the call, or a key prefix if Prefix is set.
	Key    string
	Prefix bool
	// AnyKey replaces Key: the permission for some key is enough.
	AnyKey bool
	// Owner is the owner that the call names; empty if it names none.
	Owner string
	// Epoch is the epoch that the call names, for the log; 0 if it names none. No rule depends on it.
	Epoch uint64
}

// Policy is a parsed access policy. It is immutable.
type Policy struct {
	rules  []rule
	quotas quotas
	// tokens maps token hashes to identities.
	tokens   map[[sha256.Size]byte]string
	issuers  []Issuer
	verifier Verifier // nil rejects all JWTs
	// hash identifies the text of the policy.
	hash string
}

// Hash returns the first 12 hex digits of the SHA-256 of the policy's text.
func (p *Policy) Hash() string { return p.hash }

// HasTokens reports whether the policy accepts static tokens or JWTs.
func (p *Policy) HasTokens() bool { return len(p.tokens) > 0 || len(p.issuers) > 0 }

// Identity returns the identity of c, or "" if authentication fails.
func (p *Policy) Identity(c Credentials) string {
	identity, _ := p.authenticate(c)
	return identity
}

// Admit returns the identity of c if any rule names it. Its errors are those of [Policy.Check]. A valid token
// is not enough, because an issuer of JWTs, such as Kubernetes, also gives tokens to many unrelated workloads.
func (p *Policy) Admit(c Credentials) (string, error) {
	identity, err := p.authenticate(c)
	if err == nil && !slices.ContainsFunc(p.rules, func(r rule) bool { return r.names(identity) }) {
		return "", &lease.ForbiddenError{Identity: identity}
	}
	return identity, err
}

// Check returns a [*lease.ForbiddenError] unless the policy grants n to c, and
// [lease.ErrUnauthenticated] if it does not know c. A JWT can fail with any error of the [Verifier].
func (p *Policy) Check(c Credentials, n Requirement) error {
	identity, err := p.authenticate(c)
	if err != nil {
		return err
	}
	if n == (Requirement{}) { // authentication is all that the call needs
		return nil
	}
	_, err = p.Explain(identity, n)
	return err
}

// Match describes the rule that allows a request.
type Match struct {
	// Line is where the rule begins in the file.
	Line int
	// Owner is the rule's owner pattern; empty if it does not limit the requested permission.
	Owner string
}

// Explain returns the first rule that grants n to identity, or a [*lease.ForbiddenError].
func (p *Policy) Explain(identity string, n Requirement) (Match, error) {
	forbidden := &lease.ForbiddenError{
		Identity:   identity,
		Permission: string(n.Permission),
		Key:        abbreviate(n.Key, lease.MaxKeyBytes),
		Prefix:     n.Prefix,
	}
	for _, r := range p.rules {
		if !r.grants(identity, n) {
			continue
		}
		if !n.Permission.hasOwner() {
			return Match{Line: int(r.line)}, nil
		}
		if r.ownerAllowed(identity, n.Owner) {
			return Match{Line: int(r.line), Owner: r.owner}, nil
		}
		// Only the owner was wrong, so the error names it.
		forbidden.Owner = abbreviate(n.Owner, lease.MaxOwnerBytes)
	}
	return Match{}, forbidden
}

// abbreviate shortens an argument that exceeds its limit, which is checked only after the permission.
func abbreviate(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes], "") + "..."
}

// rule grants permissions to identities.
type rule struct {
	line        line
	identities  []pattern
	permissions []Permission
	keys        []pattern
	// owner is the owner under which the identities may hold; empty for any. "{identity}"
	// stands for the identity.
	owner string
}

func (r rule) names(identity string) bool {
	return slices.ContainsFunc(r.identities, func(p pattern) bool { return p.matches(identity) })
}

// grants reports whether the rule grants n, apart from the owner.
func (r rule) grants(identity string, n Requirement) bool {
	if !slices.Contains(r.permissions, n.Permission) || !r.names(identity) {
		return false
	}
	if n.AnyKey || !n.Permission.needsKeys() {
		return true
	}
	return slices.ContainsFunc(r.keys, func(p pattern) bool {
		if n.Prefix {
			return p.matchesAll(n.Key)
		}
		return p.matches(n.Key)
	})
}

// ownerAllowed reports whether the rule lets identity hold leases under the name owner. For example,
// "{identity}/*" lets worker-1 use "worker-1/a". It reports true if the rule or the call names no owner.
func (r rule) ownerAllowed(identity, owner string) bool {
	if r.owner == "" || owner == "" {
		return true
	}
	// Cut the wildcard before inserting the identity. Otherwise an identity that ends with "*" would
	// act as a pattern.
	allowed, isPrefix := strings.CutSuffix(r.owner, "*")
	allowed = strings.ReplaceAll(allowed, identityName, identity)
	if isPrefix {
		return strings.HasPrefix(owner, allowed)
	}
	return owner == allowed
}

// identityName stands for the identity in the owner of a rule.
const identityName = "{identity}"

// pattern is an exact string, or a prefix followed by "*".
type pattern string

func (p pattern) matches(s string) bool {
	if begin, ok := strings.CutSuffix(string(p), "*"); ok {
		return strings.HasPrefix(s, begin)
	}
	return s == string(p)
}

// matchesAll reports whether p matches everything that begins with prefix.
func (p pattern) matchesAll(prefix string) bool {
	begin, ok := strings.CutSuffix(string(p), "*")
	return ok && strings.HasPrefix(prefix, begin)
}
