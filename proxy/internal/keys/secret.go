package keys

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
)

// Naming returns "{key}", "{secret}" or the fixed key. All patterns and all replicas of a service must have the same,
// because a tenant with two names could have two owners.
func (rules *Rules) Naming() string { return cmp.Or(rules.fixed, rules.placeholder) }

// Secret reports whether the keys are secrets, which only the application may see.
func (rules *Rules) Secret() bool { return rules.placeholder == secretPlaceholder }

// Name returns what a percent-encoded key is called outside the application. The name of "" is "".
//
// The name of a secret is its hash. That has no salt, so that an operator can compute it. A client that sends a name as
// its key reaches another tenant, because that is hashed again.
func (rules *Rules) Name(key string) string {
	if key == "" || !rules.Secret() {
		return key
	}
	sum := sha256.Sum256([]byte(unescape(key)))
	return "sha256-" + hex.EncodeToString(sum[:16])
}
