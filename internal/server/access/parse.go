package access

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasenode/leasenode/internal/base/flow"
)

// MaxPolicyBytes limits the text of a policy.
const MaxPolicyBytes = 1 << 20

// document is the schema of the policy file. [decodeStrict] fills it, and sets the Line of each entry for error
// messages.
type document struct {
	Rules   []ruleEntry   `yaml:"rules"`
	Tokens  []tokenEntry  `yaml:"tokens"`
	Issuers []issuerEntry `yaml:"issuers"`
	Quotas  []quotaEntry  `yaml:"quotas"`
}

type ruleEntry struct {
	Line        line
	Identities  []pattern    `yaml:"identities"`
	Permissions []Permission `yaml:"permissions"`
	Keys        []pattern    `yaml:"keys"`
	Owner       string       `yaml:"owner"`
}

type tokenEntry struct {
	Line     line
	Identity string `yaml:"identity"`
	SHA256   string `yaml:"sha256"`
}

// Parse reads a policy. It rejects one that is malformed or ambiguous, and names the line.
func Parse(text []byte) (*Policy, error) {
	if len(text) > MaxPolicyBytes {
		return nil, fmt.Errorf("the policy has %d bytes: it must be at most %d", len(text), MaxPolicyBytes)
	}
	var parsed document
	// YAML allows a byte order mark only at the start, but joined files can have several.
	err := decodeStrict(bytes.ReplaceAll(text, []byte("\n\ufeff"), []byte("\n")), &parsed)
	if err != nil && (!utf8.Valid(text) || bytes.Contains(text, []byte{0})) {
		return nil, fmt.Errorf("%w (the file is not UTF-8: save it as UTF-8)", err)
	}
	if err != nil {
		return nil, err
	}

	sum := sha256.Sum256(text)
	p := &Policy{hash: hex.EncodeToString(sum[:])[:12]}
	p.rules, err = parseRules(parsed.Rules)
	if err != nil {
		return nil, err
	}

	p.issuers, err = parseIssuers(parsed.Issuers, p.rules)
	if err != nil {
		return nil, err
	}

	p.quotas, err = parseQuotas(parsed.Quotas)
	if err != nil {
		return nil, err
	}

	p.tokens, err = parseTokens(parsed.Tokens)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// parseTokens returns the identity of each static token, by the token's hash.
func parseTokens(entries []tokenEntry) (map[[sha256.Size]byte]string, error) {
	identities := map[[sha256.Size]byte]string{}
	lines := map[[sha256.Size]byte]line{}
	for _, e := range entries {
		decoded, err := hex.DecodeString(e.SHA256)
		if err != nil || len(decoded) != sha256.Size || e.Identity == "" {
			return nil, e.Line.errorf(`a token needs an identity and a sha256 of 64 hex digits: ` +
				`"leasenode cert token" prints both`)
		}
		if !flow.IsIdentity(e.Identity) {
			return nil, e.Line.errorf("an identity must not begin with %q, which is reserved for addresses",
				flow.AddressPrefix)
		}

		hash := [sha256.Size]byte(decoded)
		// A script that runs `echo $TOKEN | sha256sum`, or the same with printf, yields one of these if TOKEN
		// is unset.
		if hash == sha256.Sum256(nil) || hash == sha256.Sum256([]byte("\n")) {
			return nil, e.Line.errorf("the sha256 is that of an empty token")
		}

		if first, duplicate := lines[hash]; duplicate {
			return nil, e.Line.errorf("the token on line %d has the same sha256", first)
		}
		identities[hash] = e.Identity
		lines[hash] = e.Line
	}
	return identities, nil
}

func parseRules(entries []ruleEntry) ([]rule, error) {
	if len(entries) == 0 {
		return nil, errors.New(`the policy has no rules, which would deny every request: list them under "rules"`)
	}
	var rules []rule
	for _, e := range entries {
		r := rule{line: e.Line, identities: e.Identities, permissions: e.Permissions, keys: e.Keys, owner: e.Owner}
		if err := r.validate(); err != nil {
			return nil, e.Line.errorf("%w", err)
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// validate rejects a rule that is incomplete, or that appears to restrict something that it does not.
func (r rule) validate() error {
	needsKeys := slices.ContainsFunc(r.permissions, Permission.needsKeys)
	switch {
	case len(r.identities) == 0:
		return errors.New("the rule has no identities: name clients, or \"*\" for all")
	case len(r.permissions) == 0:
		return fmt.Errorf("the rule has no permissions: list one or more of %v", permissions())
	case needsKeys && len(r.keys) == 0:
		return errors.New("the rule has no keys: name keys, or \"*\" for all")
	}

	for _, permission := range r.permissions {
		if err := permission.Validate(); err != nil {
			return err
		}
		limitsKeys := len(r.keys) > 0 && !slices.Contains(r.keys, "*")
		if !permission.needsKeys() && limitsKeys {
			return fmt.Errorf(`the permission %q applies to the whole cluster, and keys cannot limit it: `+
				`grant it in a separate rule without keys`,
				permission)
		}
	}

	if r.owner != "" && !slices.ContainsFunc(r.permissions, Permission.hasOwner) {
		return fmt.Errorf("the owner has no effect: it limits only the permissions %q and %q", Hold, Forget)
	}
	if slices.ContainsFunc(r.keys, func(p pattern) bool { return strings.Contains(string(p), identityName) }) {
		return fmt.Errorf("%s is not expanded in keys: write a rule for each identity", identityName)
	}

	for _, p := range slices.Concat(r.identities, r.keys, []pattern{pattern(r.owner)}) {
		if err := p.validate(); err != nil {
			return err
		}
	}
	return nil
}

func (p pattern) validate() error {
	if strings.Contains(strings.TrimSuffix(string(p), "*"), "*") {
		return fmt.Errorf(`%q has a "*" that is not at its end: a pattern is an exact name, or a prefix followed by "*"`,
			string(p))
	}
	return nil
}

// Warnings describes the identities in rules that look like mistakes of pasting. They are not errors, because a
// common name can be any text.
func (p *Policy) Warnings() (warnings []error) {
	for _, r := range p.rules {
		for _, identity := range r.identities {
			if oddity := identity.oddity(); oddity != "" {
				warnings = append(warnings, r.line.errorf("the identity %+q has %s, and matches only a name that has it too",
					string(identity), oddity))
			}
		}
	}
	return warnings
}

// oddity returns what is unlikely to be a part of a name in p, or "".
func (p pattern) oddity() string {
	text := string(p)
	first, _ := utf8.DecodeRuneInString(text)
	switch {
	case text != strings.TrimSpace(text) || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }):
		return "an invisible character"
	case unicode.Is(unicode.Quotation_Mark, first):
		return "a quotation mark"
	case strings.Contains(text, ","):
		return "a comma"
	default:
		return ""
	}
}
