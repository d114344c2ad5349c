package keys

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/leasenode/leasenode/lease"
)

// fixedKey is the only key that needs no pattern. If any word were one, so would be a mistyped pattern, such as "tenant".
const fixedKey = "main"

// Config holds the values of --key, --keyless, --callback and --alarm.
type Config struct {
	Keys, Keyless   []string
	Callback, Alarm string
}

// Parse returns the rules for c. The error has a [*lease.InvalidError] for each invalid pattern.
func Parse(c Config) (*Rules, error) {
	rules := &Rules{patterns: c.Keys, placeholder: namePlaceholder}
	if slices.ContainsFunc(c.Keys, func(text string) bool { return strings.Contains(text, secretPlaceholder) }) {
		rules.placeholder = secretPlaceholder
	}
	for _, target := range []string{c.Callback, c.Alarm} {
		if CanReserve(target) {
			rules.reserved = append(rules.reserved, reservedPrefix(target))
		}
	}
	var faults []error
	for _, pattern := range c.Keys {
		faults = append(faults, rules.add(pattern))
	}
	for _, pattern := range c.Keyless {
		l, err := newKeylessPattern(pattern)
		rules.keyless = append(rules.keyless, l)
		faults = append(faults, err)
		if rules.fixed != "" && matchesEverything(pattern) {
			faults = append(faults, &lease.InvalidError{
				Field:   "keyless",
				Problem: fmt.Sprintf("is %q", pattern),
				Limit:   "narrower with a fixed key, or no request would go to the leader",
			})
		}
	}
	return rules, errors.Join(faults...)
}

// CanReserve reports whether clients can be kept from a path, which may have a query. That needs a segment, and none that
// a server would resolve to another path.
func CanReserve(target string) bool {
	p := reservedPrefix(target)
	return len(p) > 0 && !slices.Contains(p, ".") && !slices.Contains(p, "..")
}

func reservedPrefix(target string) prefix {
	u, err := url.ParseRequestURI(target)
	if err != nil {
		return nil
	}
	path, _, _ := strings.Cut(u.Path, "#")
	return newPrefix(path)
}

// matchesEverything reports whether a --keyless pattern is "/" or "/{NAME...}".
func matchesEverything(pattern string) bool {
	return pattern == "/" || strings.LastIndex(pattern, "/") == 0 && strings.HasSuffix(pattern, "...}")
}

// add parses one --key pattern.
func (rules *Rules) add(text string) error {
	before, after, found := strings.Cut(text, rules.placeholder)
	switch p := (keyPattern{before, after}); {
	case text == fixedKey && len(rules.patterns) > 1:
		return invalidKey(text, "the only --key, because a fixed key applies to every request")
	case text == fixedKey:
		rules.fixed = text
	case rules.Secret() && strings.Contains(text, namePlaceholder):
		return invalidKey(text, "only {secret} in all patterns, or only {key}, because a tenant has one name")
	case !found:
		return invalidPattern(text)
	case p.isCredential() && !rules.Secret():
		return invalidKey(text, fmt.Sprintf("%q, which keeps that credential out of the cluster and the log",
			before+secretPlaceholder+after))
	case p.isPath():
		rules.paths = append(rules.paths, newPrefix(before))
	case p.isHost():
		rules.domains = append(rules.domains, canonicalHost(after))
	case after != "": // in the remaining forms, the key comes last
		return invalidPattern(text)
	case p.paramName() != "":
		rules.params = append(rules.params, p.paramName())
	case p.cookieName() != "":
		rules.cookies = append(rules.cookies, p.cookieName())
	case p.headerName() != "":
		rules.headers = append(rules.headers, p.headerName())
	default:
		return invalidPattern(text)
	}
	return nil
}

func invalidPattern(text string) error {
	return invalidKey(text, "'/PREFIX/{key}/', 'HEADER: {key}', '?PARAMETER={key}' or '{key}.DOMAIN'; "+
		"or have {secret} instead, as in 'Authorization: {secret}' and 'Cookie: NAME={secret}'; "+
		"or be main, which sends all requests to one leader")
}

func invalidKey(text, limit string) error {
	return &lease.InvalidError{Field: "key", Problem: fmt.Sprintf("is %q", text), Limit: limit}
}

// keyPattern is the text around the placeholder in a --key pattern.
type keyPattern struct{ before, after string }

// isCredential reports whether the key is in a place that a standard defines for credentials or session IDs.
func (p keyPattern) isCredential() bool {
	return p.cookieName() != "" || p.headerName() == "Authorization" || p.headerName() == "Mcp-Session-Id"
}

// isPath recognizes "/PREFIX/{key}/".
func (p keyPattern) isPath() bool { return isPathPrefix(p.before) && (p.after == "" || p.after == "/") }

// isHost recognizes "{key}.DOMAIN" and "Host: {key}.DOMAIN".
func (p keyPattern) isHost() bool {
	header, value, _ := cutHeader(p.before)
	beginsHost := p.before == "" || (header == "Host" && value == "")
	return beginsHost && isHostName(p.after)
}

// paramName returns the name in "?NAME={key}", or "".
func (p keyPattern) paramName() string {
	assignment, isQuery := strings.CutPrefix(p.before, "?")
	if !isQuery {
		return ""
	}
	return assignedName(assignment)
}

// cookieName returns the name in "Cookie: NAME={secret}", or "".
func (p keyPattern) cookieName() string {
	header, value, _ := cutHeader(p.before)
	if header != "Cookie" {
		return ""
	}
	return assignedName(value)
}

// headerName returns the canonical name in "NAME: {key}", or "".
func (p keyPattern) headerName() string {
	header, value, found := cutHeader(p.before)
	isWholeValue := found && value == ""
	if !isWholeValue || header == "Cookie" || !httpguts.ValidHeaderFieldName(header) {
		return ""
	}
	return header
}

func cutHeader(line string) (name, value string, found bool) {
	name, value, found = strings.Cut(line, ":")
	return http.CanonicalHeaderKey(name), strings.TrimSpace(value), found
}

// assignedName returns the name in "NAME=", or "".
func assignedName(s string) string {
	name, found := strings.CutSuffix(s, "=")
	if !found || !httpguts.ValidHeaderFieldName(name) {
		return ""
	}
	return name
}
