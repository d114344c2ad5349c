// Package access decides what each client may do, by a policy. A policy is a YAML file with
// rules. Each grants rights on keys to clients; what no rule grants is refused:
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
//
//	tokens:
//	  - identity: operator
//	    sha256: 2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae
//
// An identity is what the certificate of a client names, or, for a client without one, its token.
// The policy has the hash of a token only. The package knows neither certificates nor calls:
// whoever serves a call asks it.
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

// The rights.
const (
	// Read is to see records, histories and waiters, and to watch.
	Read Permission = "read"
	// Hold is to acquire, renew and release.
	Hold Permission = "hold"
	// Forget is to declare the state below an epoch erased.
	Forget Permission = "forget"
	// Evict is to take leases away from their owners, and to retire keys.
	Evict Permission = "evict"
	// Admin is to change the members and the settings of the cluster, to profile its nodes, to
	// save backups and to restore them. It needs no keys.
	Admin Permission = "admin"
	// Metrics is to read the metrics of a node. It needs no keys.
	Metrics Permission = "metrics"
)

func rights() []Permission { return []Permission{Read, Hold, Forget, Evict, Admin, Metrics} }

// needsKeys reports whether r is for some keys, and not for the whole cluster.
func (r Permission) needsKeys() bool { return r != Admin && r != Metrics }

// hasOwner reports whether requests that need r name an owner.
func (r Permission) hasOwner() bool { return r == Hold || r == Forget }

// Validate returns an error if r is unknown.
func (r Permission) Validate() error {
	if !slices.Contains(rights(), r) {
		return fmt.Errorf("the right %q is unknown: it must be one of %v", r, rights())
	}
	return nil
}

// Credentials are what a client has shown: a certificate, or else a token.
type Credentials struct {
	// Certificate is whom the certificate names; empty without one.
	Certificate string
	Token       string
	resolved    string // see [Policy.Resolve]
}

// Requirement is what a call needs. The zero Need is to be known to the policy.
type Requirement struct {
	Permission Permission
	// Key is the key of the call, or, with Prefix, what all its keys begin with.
	Key    string
	Prefix bool
	// Owner is the owner that the call names; empty if it names none.
	Owner string
	// Epoch is the epoch that the call names, for the log; 0 if it names none. No rule depends on it.
	Epoch uint64
}

// Policy says who may do what. It never changes.
type Policy struct {
	rules  []rule
	quotas quotas
	// tokens are the identities by the hashes of their tokens.
	tokens   map[[sha256.Size]byte]string
	issuers  []Issuer
	verifier Verifier // nil rejects all JWTs
	// hash identifies the text of the policy.
	hash string
}

// Hash returns the first 12 hex digits of the SHA-256 of the policy's text.
func (p *Policy) Hash() string { return p.hash }

// HasTokens reports whether there are clients without a certificate.
func (p *Policy) HasTokens() bool { return len(p.tokens) > 0 || len(p.issuers) > 0 }

// Identity returns who c is; empty if the policy does not know.
func (p *Policy) Identity(c Credentials) string {
	identity, _ := p.authenticate(c)
	return identity
}

// Check returns a [*lease.ForbiddenError] unless the policy grants n to c, and
// [lease.ErrUnauthenticated] if it does not know c. A JWT can fail with any error of the [Verifier].
func (p *Policy) Check(c Credentials, n Requirement) error {
	identity, err := p.authenticate(c)
	if err != nil || n == (Requirement{}) {
		return err
	}
	_, err = p.Explain(identity, n)
	return err
}

// Match describes the rule that allows a request.
type Match struct {
	// Line is where the rule begins in the file.
	Line int
	// Owner is the rule's owner pattern; empty if it does not limit the requested right.
	Owner string
}

// Explain returns the first rule that grants n to identity, or a [*lease.ForbiddenError].
func (p *Policy) Explain(identity string, n Requirement) (Match, error) {
	forbidden := &lease.ForbiddenError{Identity: identity, Permission: string(n.Permission), Key: n.Key, Prefix: n.Prefix}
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
		forbidden.Owner = n.Owner
	}
	return Match{}, forbidden
}

// rule grants rights to some identities.
type rule struct {
	line       line
	identities []pattern
	rights     []Permission
	keys       []pattern
	// owner is the owner under which the identities may hold; empty for any. "{identity}"
	// stands for the identity.
	owner string
}

// grants reports whether the rule grants n, apart from the owner.
func (r rule) grants(identity string, n Requirement) bool {
	if !slices.Contains(r.rights, n.Permission) || !slices.ContainsFunc(r.identities, func(p pattern) bool { return p.matches(identity) }) {
		return false
	}
	if !n.Permission.needsKeys() {
		return true
	}
	return slices.ContainsFunc(r.keys, func(p pattern) bool {
		if n.Prefix {
			return p.matchesAll(n.Key)
		}
		return p.matches(n.Key)
	})
}

func (r rule) ownerAllowed(identity, owner string) bool {
	if r.owner == "" || owner == "" {
		return true
	}
	// A "*" is a pattern in the policy only: an identity that ends with one names itself.
	begin, open := strings.CutSuffix(r.owner, "*")
	begin = strings.ReplaceAll(begin, identityName, identity)
	return owner == begin || open && strings.HasPrefix(owner, begin)
}

// identityName stands for the identity in the owner of a rule.
const identityName = "{identity}"

// pattern is a text, or the beginning of texts if it ends with "*".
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
