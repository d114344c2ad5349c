package jwtauth

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

const (
	maxTokenBytes   = 16 << 10
	maxSubjectBytes = 512
	// maxCached limits the entries of each of a verifier's caches. An entry takes at most 200 bytes plus an
	// identity.
	maxCached = 16384
	// clockSkew is how far the clock of an issuer may be ahead. go-oidc would allow five minutes.
	clockSkew = 30 * time.Second
)

func algorithms() []jose.SignatureAlgorithm {
	return []jose.SignatureAlgorithm{
		jose.RS256,
		jose.RS384,
		jose.RS512,
		jose.PS256,
		jose.PS384,
		jose.PS512,
		jose.ES256,
		jose.ES384,
		jose.ES512,
		jose.EdDSA,
	}
}

// rejection says why a token is invalid. It is logged, so it never quotes the token.
type rejection string

func (r rejection) Error() string { return "unauthenticated: the token " + string(r) }
func (rejection) Unwrap() error   { return lease.ErrUnauthenticated }

const (
	errSignature          rejection = "is not signed by a key of its issuer"
	errSubjectNeedsPrefix rejection = "has a subject that could be the name of a certificate: " +
		"in the policy, give its issuer an identity_prefix, and add that prefix to the identities in its rules"
)

// verifier checks the tokens of clients against the issuers of one policy. It is called for every request, so it
// caches its results, by the SHA-256 of the token.
type verifier struct {
	issuers []access.Issuer
	sources map[access.KeySource]*source
	valid   *lru.Cache[[sha256.Size]byte, verified]
	// firstSeen has, for each token with an unknown key, the number of the last refresh that had started when the
	// token first arrived. It is a separate cache, so that forged tokens cannot evict valid ones.
	firstSeen *lru.Cache[[sha256.Size]byte, uint64]
}

// verified is the cached result for a valid token. It applies until the token expires or the issuer's keys change.
type verified struct {
	identity   string
	expiry     time.Time
	source     *source
	keysDigest [sha256.Size]byte // of the key set that has verified the token
}

func (c verified) isCurrent() bool {
	return c.keysDigest == c.source.keys.Load().digest && time.Now().Before(c.expiry)
}

func newVerifier(issuers []access.Issuer, sources map[access.KeySource]*source) *verifier {
	v := &verifier{issuers: issuers, sources: sources}
	v.valid, _ = lru.New[[sha256.Size]byte, verified](maxCached) // fails only for a size below 1
	v.firstSeen, _ = lru.New[[sha256.Size]byte, uint64](maxCached)
	return v
}

// Verify returns the identity that a token proves, which is the name that the policy's rules refer to. digest is
// the token's SHA-256. It implements [access.Verifier].
func (v *verifier) Verify(token string, digest [sha256.Size]byte) (string, error) {
	cached, ok := v.valid.Get(digest)
	if ok && cached.isCurrent() {
		return cached.identity, nil
	}
	issuer, header, err := v.screen(token)
	if err != nil {
		return "", err
	}

	s := v.sources[issuer.KeySource]
	// Read the number of the refresh before the keys, so that the keys are at least as new as that number says.
	lastSucceededRefresh := s.lastSucceeded.Load()
	set := s.keys.Load()
	candidates := candidateKeys(set, header.KeyID)

	config := &oidc.Config{ClientID: issuer.Audience, SupportedSigningAlgs: []string{header.Algorithm}}
	t, err := oidc.NewVerifier(issuer.URL, &candidates, config).Verify(context.Background(), token)
	if err == nil {
		identity, err := identityOf(t.Subject, issuer)
		if err != nil {
			return "", err
		}
		v.valid.Add(digest, verified{identity: identity, expiry: t.Expiry, source: s, keysDigest: set.digest})
		return identity, nil
	}

	// No current key fits, so ask for a refresh.
	wakeup.Signal(s.refreshWanted)
	keyMayBeNew := header.KeyID == "" || len(candidates.PublicKeys) == 0
	if keyMayBeNew && !v.refreshedSinceFirstSeen(digest, s, lastSucceededRefresh) {
		return "", fmt.Errorf("the node has not fetched the key of the token from %s yet: %w",
			issuer.URL, lease.ErrUnavailable)
	}
	return "", errSignature
}

// candidateKeys returns the key that a token names or, if it names none, all keys.
func candidateKeys(set *keySet, keyID string) (candidates oidc.StaticKeySet) {
	for _, key := range set.keys {
		if keyID == "" || key.KeyID == keyID {
			candidates.PublicKeys = append(candidates.PublicKeys, key.Key)
		}
	}
	return candidates
}

// refreshedSinceFirstSeen notes when a token with an unknown key first arrives. It reports whether the refresh with the
// number lastSucceeded began after that.
//
// Such a token is either forged, or signed with a key that the issuer has only just introduced. Until a later refresh
// has shown which, the client gets "unavailable", and retries. For example, a token that arrives during or after
// refresh number 7 is rejected for good once number 8 has succeeded without finding its key.
func (v *verifier) refreshedSinceFirstSeen(digest [sha256.Size]byte, s *source, lastSucceeded uint64) bool {
	refreshWhenFirstSeen, seen, _ := v.firstSeen.PeekOrAdd(digest, s.lastStarted.Load())
	return seen && lastSucceeded > refreshWhenFirstSeen
}

// screen checks everything about a token that needs no key, such as its audience and expiry, and finds its issuer.
// It does not verify the signature.
func (v *verifier) screen(token string) (issuer access.Issuer, header jose.Header, err error) {
	if len(token) > maxTokenBytes {
		return issuer, header, rejection(fmt.Sprintf("has more than %d bytes", maxTokenBytes))
	}
	var claims jwt.Claims
	parsed, err := jwt.ParseSigned(token, algorithms())
	if err == nil {
		err = parsed.UnsafeClaimsWithoutVerification(&claims)
	}
	if err != nil {
		return issuer, header, rejection("is not a JWT with an RSA, ECDSA or Ed25519 signature")
	}

	i := slices.IndexFunc(v.issuers, func(i access.Issuer) bool { return i.URL == claims.Issuer })
	switch now := time.Now(); {
	case i < 0:
		err = rejection("is from an issuer that the policy does not list")
	case !claims.Audience.Contains(v.issuers[i].Audience):
		err = rejection("is for another audience")
	case claims.Expiry == nil:
		err = rejection("has no expiry")
	case !now.Before(claims.Expiry.Time()):
		err = rejection("has expired")
	case now.Add(clockSkew).Before(claims.NotBefore.Time()):
		err = rejection("is not valid yet")
	default:
		issuer, header = v.issuers[i], parsed.Headers[0]
	}
	return issuer, header, err
}

// identityOf returns the identity of a token with that subject. An issuer must not be able to impersonate the clients
// that are identified in other ways. So without an IdentityPrefix, these subjects are rejected:
//
//	admin                  has no colon, like the name of a certificate or a static token
//	spiffe://example/app   looks like the URI in a certificate
//	@2001:db8::/64         looks like the address of a client without credentials (see flow.IsIdentity)
func identityOf(subject string, issuer access.Issuer) (string, error) {
	identity := issuer.IdentityPrefix + subject
	wellFormed := subject != "" && len(subject) <= maxSubjectBytes && !strings.ContainsFunc(subject, unicode.IsControl)
	likeCertificate := !strings.Contains(subject, ":") || strings.Contains(subject, "://")
	switch {
	case !wellFormed || !flow.IsIdentity(identity):
		return "", rejection("has a subject that cannot be an identity")
	case likeCertificate && issuer.IdentityPrefix == "":
		return "", errSubjectNeedsPrefix
	default:
		return identity, nil
	}
}
