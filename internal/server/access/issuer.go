package access

import (
	"crypto/sha256"
	"net/url"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// This file finds the identity of a client, and parses the "issuers" section of a policy.
//
// A token is either static, with its hash listed in the policy, or a JWT from an issuer that the policy trusts,
// such as a Kubernetes cluster. This package only describes the issuers. The node fetches their keys, and
// supplies a [Verifier] that checks the signatures.

// maxIssuers limits the issuers of a policy. A node polls each of them.
const maxIssuers = 32

// Issuer is an issuer of JWTs that a policy trusts.
type Issuer struct {
	KeySource
	// Audience must be in the "aud" claim of a token.
	Audience string
	// IdentityPrefix, followed by the "sub" claim, is the identity of a token.
	IdentityPrefix string
}

// KeySource says where the public keys of an issuer are.
type KeySource struct {
	// URL is the "iss" claim, and the base of OpenID Connect discovery.
	URL string
	// JWKSFile replaces discovery unless it is empty.
	JWKSFile string
	// CAFile and TokenFile are the optional CAs and bearer token for discovery.
	CAFile, TokenFile string
}

// Verifier verifies the JWTs of a policy's issuers. It must be safe for concurrent use.
type Verifier interface {
	// Verify returns the identity of the token with that SHA-256, without waiting for I/O. The error
	// is [lease.ErrUnauthenticated], or [lease.ErrUnavailable] if the key may yet be fetched.
	Verify(token string, digest [sha256.Size]byte) (identity string, err error)
}

// Issuers returns the issuers that the policy trusts.
func (p *Policy) Issuers() []Issuer { return slices.Clone(p.issuers) }

// WithVerifier returns a copy of the policy that accepts the JWTs that v accepts.
func (p *Policy) WithVerifier(v Verifier) *Policy {
	verifying := *p
	verifying.verifier = v
	return &verifying
}

// Resolve returns a copy of c that remembers its identity. A batch needs a check for each of its requests, and
// with the copy, those do not verify the token again. Use it for one call only, because it stays valid after
// the token has expired.
func (p *Policy) Resolve(c Credentials) Credentials {
	c.resolved = p.Identity(c)
	return c
}

// authenticate returns the identity of c, from its certificate, its static token or its JWT, in that order.
func (p *Policy) authenticate(c Credentials) (identity string, err error) {
	switch {
	case c.resolved != "":
		return c.resolved, nil
	case c.Certificate != "":
		return c.Certificate, nil
	}

	digest := sha256.Sum256([]byte(c.Token))
	if identity, ok := p.tokens[digest]; ok {
		return identity, nil
	}
	if p.verifier == nil || !c.isJWT() {
		return "", lease.ErrUnauthenticated
	}
	return p.verifier.Verify(c.Token, digest)
}

// isJWT reports whether the token has the form header.payload.signature.
func (c Credentials) isJWT() bool { return strings.Count(c.Token, ".") == 2 }

// issuerEntry is an issuer in the policy file. [decodeStrict] sets Line, for error messages.
type issuerEntry struct {
	Line           line
	Issuer         string `yaml:"issuer"`
	Audience       string `yaml:"audience"`
	JWKSFile       string `yaml:"jwks_file"`
	CAFile         string `yaml:"ca_file"`
	TokenFile      string `yaml:"token_file"`
	IdentityPrefix string `yaml:"identity_prefix"`
}

// parseIssuers validates and converts entries. It also rejects rules that would be too broad with an issuer.
func parseIssuers(entries []issuerEntry, rules []rule) ([]Issuer, error) {
	var issuers []Issuer
	for i, e := range entries {
		if err := e.validate(entries[:i]); err != nil {
			return nil, err
		}
		source := KeySource{URL: e.Issuer, JWKSFile: e.JWKSFile, CAFile: e.CAFile, TokenFile: e.TokenFile}
		issuers = append(issuers, Issuer{KeySource: source, Audience: e.Audience, IdentityPrefix: e.IdentityPrefix})
	}

	for _, r := range rules {
		if len(issuers) > 0 && slices.Contains(r.identities, "*") {
			return nil, r.line.errorf(`the identity "*" would include everyone who can get a token from an issuer: ` +
				`name a prefix, such as "system:serviceaccount:*"`)
		}
	}
	return issuers, nil
}

// validate checks e on its own, and against the entries before it.
func (e issuerEntry) validate(previous []issuerEntry) error {
	switch {
	case len(previous) == maxIssuers:
		return e.Line.errorf("a policy can have at most %d issuers", maxIssuers)
	case e.Issuer == "" || e.Audience == "":
		return e.Line.errorf(`an issuer needs "issuer" and "audience"`)
	case e.JWKSFile == "" && !isDiscoverable(e.Issuer):
		return e.Line.errorf("without a jwks_file, the issuer must be an https URL with no user, query or fragment")
	case e.JWKSFile != "" && (e.CAFile != "" || e.TokenFile != ""):
		return e.Line.errorf("ca_file and token_file have no effect with a jwks_file")
	}
	for _, other := range previous {
		if other.Issuer == e.Issuer {
			return e.Line.errorf("the issuer is already listed on line %d", other.Line)
		}
		if prefixesOverlap(e.IdentityPrefix, other.IdentityPrefix) {
			return e.Line.errorf("the issuer on line %d could claim the same identities: "+
				"give each an identity_prefix that does not begin with the other's",
				other.Line)
		}
	}
	return nil
}

// isDiscoverable reports whether issuer is a valid base URL for OpenID Connect discovery.
func isDiscoverable(issuer string) bool {
	u, err := url.Parse(issuer)
	if err != nil || strings.ContainsAny(issuer, "?#") {
		return false
	}
	return u.Scheme == "https" && u.Host != "" && u.User == nil
}

// prefixesOverlap reports whether some string begins with both a and b.
func prefixesOverlap(a, b string) bool {
	return strings.HasPrefix(a, b) || strings.HasPrefix(b, a)
}
