package access_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/server/access"
)

// invalidPolicies returns policies, each with a part of its error.
func invalidPolicies() []struct{ text, want string } {
	const (
		rulePrefix = "rules:\n  - identities: [a]\n"
		issuer     = "issuers:\n  - {issuer: 'https://a', audience: l, identity_prefix: a}\n"
		hold       = rulePrefix + "    permissions: [hold]\n    keys: [k]\n"
	)
	token := func(identity, secret string) string {
		return fmt.Sprintf("  - {identity: %s, sha256: %x}\n", identity, sha256.Sum256([]byte(secret)))
	}
	return []struct{ text, want string }{
		{"", "the policy has no rules"},
		{"---", "the policy is empty"},
		{"rules: []", `line 1: "rules" is empty`},
		{"rules: a", `line 1: "rules" must be a list`},
		{"rulez: []", `line 1: the field "rulez" is unknown`},
		{"rules: [a, b]", `line 1: an item of "rules" must be a mapping`},
		{"rules:\n  - {permissions: [admin]}", "line 2: the rule has no identities"},
		{"rules:\n  - {identities: [a, ~], permissions: [admin]}", `line 2: an item of "identities" is empty`},
		{"rules:\n  - {identities: [!not a], permissions: [admin]}", `line 2: the YAML tag "!not"`},
		{"rules: &a [*a]", "line 1: anchors, aliases and merge keys"},
		{rulePrefix + "    rigths: [read]", `line 3: the field "rigths" is unknown`},
		{rulePrefix + "    keys: [k]", "line 2: the rule has no permissions"},
		{rulePrefix + "    permissions: [read]", "line 2: the rule has no keys"},
		{rulePrefix + "    permissions: [read]\n    keys: ['']", `line 4: an item of "keys" is empty`},
		{rulePrefix + "    permissions: [own]\n    keys: [k]", `line 2: the permission "own" is unknown: it must be one of [read hold forget evict admin metrics]`},
		{rulePrefix + "    permissions: [read]\n    keys: ['{identity}/*']", `line 2: {identity} is not expanded in keys`},
		{rulePrefix + "    permissions: [read]\n    keys: ['a*b*']", `line 2: "a*b*" has a "*" that is not at its end`},
		{rulePrefix + "    permissions: [read, admin]\n    keys: ['w/*']", `line 2: the permission "admin" applies to the whole cluster`},
		{rulePrefix + "    permissions: [evict]\n    keys: [k]\n    owner: a", "line 2: the owner has no effect"},
		{hold + "quotas: [{identities: [a], waiters: 0}]", `line 5: the quota has a limit of 0`},
		{hold + "quotas: [{identities: [a], keys: 1}]", `line 5: a quota has either`},
		{hold + "quotas: [{prefix: a}]", `line 5: a quota has either`},
		{hold + "quotas: [{identities: [a], burst: 1}]", `line 5: the quota has a burst`},
		{hold + "quotas: [{identities: [a, a], watches: 1}]", `line 5: "a" already has a quota`},
		{hold + "quotas: [{prefix: 'a/*', keys: 1}]", `line 5: the prefix "a/*" must be literal`},
		{hold + "quotas: [{prefix: a/b, keys: 1}, {prefix: a/, keys: 2}]", `line 5: the prefix "a/" overlaps`},
		{hold + "  -\n", `line 5: an item of "rules" is empty`},
		{hold + "    owner:\n", `line 5: "owner" is empty`},
		{hold + "    owner: ''", `line 5: "owner" is empty`},
		{hold + "    owner: {identity}", `line 5: "owner" must be a string`},
		{hold + "    owner: '*{identity}'", `line 2: "*{identity}" has a "*"`},
		{hold + "    keys: ['*']", `line 5: "keys" is already set on line 4`},
		{hold + "    ~: a", "line 5: a field name is empty"},
		{hold + "---\n    owner: a", "line 5: the policy must be one YAML document"},
		{hold + "...\n    owner: a", "line "},
		{hold + "<<:\n  tokens: [{identity: a, sha256: abc}]", "line 5: anchors, aliases and merge keys"},
		{hold + "issuers: [{issuer: 'https://a'}]", `line 5: an issuer needs "issuer" and "audience"`},
		{hold + "issuers: [{issuer: 'http://a', audience: l}]", "line 5: without a jwks_file, the issuer must be an https URL"},
		{hold + "issuers: [{issuer: a, audience: l, jwks_file: f, ca_file: c}]", "line 5: ca_file and token_file have no effect"},
		{hold + issuer + "  - {issuer: 'https://a', audience: m}", "line 7: the issuer is already listed on line 6"},
		{hold + issuer + "  - {issuer: 'https://b', audience: l}", "line 7: the issuer on line 6 could claim the same identities"},
		{hold + issuer + "  - {issuer: 'https://b', audience: l, identity_prefix: ab}", "line 7: the issuer on line 6 could claim"},
		{"rules: [{identities: ['*'], permissions: [admin]}]\n" + issuer, `line 1: the identity "*" would include everyone`},
		{hold + "tokens: [{identity: a, sha256: 12}]", "line 5: a token needs an identity and a sha256"},
		{hold + "tokens:\n" + token("'@a'", "t"), "line 6: an identity must not begin with"},
		{hold + "tokens:\n" + token("a", ""), "line 6: the sha256 is that of an empty token"},
		{hold + "tokens:\n" + token("a", "\n"), "line 6: the sha256 is that of an empty token"},
		{hold + "tokens:\n" + token("a", "t") + token("b", "t"), "line 7: the token on line 6 has the same sha256"},
	}
}

func TestInvalidPolicyIsRejectedWithItsLine(t *testing.T) {
	for _, c := range invalidPolicies() {
		if _, err := access.Parse([]byte(c.text)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %s", c.text, err, c.want)
		}
	}
	if _, err := access.Parse([]byte(text + strings.Repeat("#", access.MaxPolicyBytes))); err == nil {
		t.Error("a policy over the size limit is accepted")
	}
}

func TestPolicyAsEditorsSaveIt(t *testing.T) {
	const first, second = "rules:\n- {identities: [a], permissions: [read], keys: [k]}\n", "- {identities: [b], permissions: [admin]}\n"
	wide := func(ascii string) string { return strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }
	for name, saved := range map[string]string{
		"byte order marks": "\ufeff" + first + "\ufeff" + second,
		"CRLF":             strings.ReplaceAll(first+second, "\n", " \r\n\r\n# a comment\r\n"),
		"UTF-16":           "\xff\xfe" + wide(first+second),
	} {
		p, err := access.Parse([]byte(saved))
		if err == nil {
			_, err = p.Explain("b", access.Requirement{Permission: access.Admin})
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, saved := range []string{wide(first), first + "\xff\xfe" + wide(second), "# Z\xfcrich\n" + first} {
		if _, err := access.Parse([]byte(saved)); err == nil || !strings.Contains(err.Error(), "save it as UTF-8") {
			t.Errorf("%q: got %v, want advice on the encoding", saved, err)
		}
	}
}

// FuzzParse checks that no policy panics, authenticates a client without credentials, or grants
// access to everything without spelling it out.
func FuzzParse(f *testing.F) {
	f.Add(text)
	for _, c := range invalidPolicies() {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, err := access.Parse([]byte(text))
		if (p == nil) == (err == nil) {
			t.Fatalf("Parse() = %v, %v, want either a policy or an error", p, err)
		}
		if err != nil {
			return
		}
		if p.Check(access.Credentials{}, access.Requirement{}) == nil {
			t.Error("a client without credentials is authenticated")
		}
		if strings.ContainsAny(text, `*\`) { // a wildcard, or an escape that may be one
			return
		}
		const unnamed = "\xff" // YAML cannot contain it
		for _, permission := range []access.Permission{access.Read, access.Hold, access.Forget, access.Evict} {
			if p.Check(access.Credentials{Certificate: "a"}, access.Requirement{Permission: permission, Key: unnamed}) == nil ||
				p.Check(access.Credentials{Certificate: unnamed}, access.Requirement{Permission: permission, Key: "k"}) == nil {
				t.Errorf("%s is granted for a key or an identity that the policy does not name", permission)
			}
		}
	})
}
