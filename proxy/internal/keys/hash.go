package keys

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

const (
	hashPrefix = "sha256-"
	hashBytes  = 16
)

// Hashed reports whether keys may be secrets. They may if a cookie or a header can hold one, because those are where a
// response creates a key, and a request does not show whether its key was created that way.
//
// The answer covers all patterns, because a key with two names could have two owners.
func (rules *Rules) Hashed() bool { return len(rules.cookies)+len(rules.headers) > 0 }

// Name returns what a percent-encoded key is called outside the application. The name of "" is "".
func (rules *Rules) Name(key string) string {
	if key == "" || !rules.Hashed() {
		return key
	}
	return Hash(key)
}

// Hash returns the name of a percent-encoded key that may be a secret. It has no salt, so that an operator can compute
// it. A client that sends a name as its key reaches another tenant, because that is hashed again.
func Hash(key string) string {
	sum := sha256.Sum256([]byte(unescape(key)))
	return hashPrefix + hex.EncodeToString(sum[:hashBytes])
}

// IsHash reports whether name looks like a result of [Hash].
func IsHash(name string) bool {
	return strings.HasPrefix(name, hashPrefix) && len(name) == len(hashPrefix)+hex.EncodedLen(hashBytes)
}
