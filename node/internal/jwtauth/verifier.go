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
	// maxCached limits the entries of each cache, which have at most an identity and 200 bytes.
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

const errSignature rejection = "is not signed by a key of its issuer"

// verifier is the [access.Verifier] of one policy.
type verifier struct {
	issuers []access.Issuer
	sources map[access.KeySource]*source
	valid   *lru.Cache[[sha256.Size]byte, verified]
	// unknown has, for tokens with an unknown key, the last refresh that started before they were
	// seen. It is separate so that forged tokens cannot evict valid ones.
	unknown *lru.Cache[[sha256.Size]byte, uint64]
}

// verified is a token that is valid until it expires or its source has other keys.
type verified struct {
	identity string
	expiry   time.Time
	source   *source
	keys     [sha256.Size]byte
}

func newVerifier(issuers []access.Issuer, sources map[access.KeySource]*source) *verifier {
	v := &verifier{issuers: issuers, sources: sources}
	v.valid, _ = lru.New[[sha256.Size]byte, verified](maxCached) // fails only for a size below 1
	v.unknown, _ = lru.New[[sha256.Size]byte, uint64](maxCached)
	return v
}

// Verify implements [access.Verifier].
func (v *verifier) Verify(token string, digest [sha256.Size]byte) (string, error) {
	cached, ok := v.valid.Get(digest)
	if ok && cached.keys == cached.source.keys.Load().digest && time.Now().Before(cached.expiry) {
		return cached.identity, nil
	}
	issuer, header, err := v.screen(token)
	if err != nil {
		return "", err
	}

	s := v.sources[issuer.KeySource]
	succeeded := s.succeeded.Load() // before the keys, which are then at least as recent
	set := s.keys.Load()
	var candidates oidc.StaticKeySet
	for _, key := range set.keys {
		if header.KeyID == "" || key.KeyID == header.KeyID {
			candidates.PublicKeys = append(candidates.PublicKeys, key.Key)
		}
	}

	config := &oidc.Config{ClientID: issuer.Audience, SupportedSigningAlgs: []string{header.Algorithm}}
	t, err := oidc.NewVerifier(issuer.URL, &candidates, config).Verify(context.Background(), token)
	if err == nil {
		identity := issuer.IdentityPrefix + t.Subject
		if !validSubject(t.Subject, issuer) {
			return "", rejection("has a subject that cannot be an identity")
		}
		v.valid.Add(digest, verified{identity, t.Expiry, s, set.digest})
		return identity, nil
	}
	wakeup.Signal(s.wanted)
	if header.KeyID == "" || len(candidates.PublicKeys) == 0 {
		// The key may be new. Only a refresh that starts after this moment can tell.
		startedBefore, seen, _ := v.unknown.PeekOrAdd(digest, s.started.Load())
		refreshedSince := seen && succeeded > startedBefore
		if !refreshedSince {
			return "", fmt.Errorf("the node has not fetched the key of the token from %s yet: %w",
				issuer.URL, lease.ErrUnavailable)
		}
	}
	return "", errSignature
}

// screen finds the issuer of a token, and rejects a token that no signature could make valid.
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

// validSubject is false for a subject that could pose as the URI of a certificate or as a source address.
func validSubject(subject string, issuer access.Issuer) bool {
	if issuer.IdentityPrefix == "" && strings.Contains(subject, "://") {
		return false
	}
	wellFormed := subject != "" && len(subject) <= maxSubjectBytes && !strings.ContainsFunc(subject, unicode.IsControl)
	return wellFormed && flow.IsIdentity(issuer.IdentityPrefix+subject)
}
