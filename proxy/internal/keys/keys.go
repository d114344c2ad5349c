// Package keys finds the key of a request, and the keys that a response creates. Start with [Rules].
//
// An unmodified application finds the tenant by its own parser. If that disagreed with this package, a
// replica would serve a tenant that it does not own. Three rules prevent that, for any framework:
//
//  1. A request needs a key, unless it matches a --keyless pattern.
//  2. Wherever a key could be, the request must be written so plainly that it has only one reading.
//  3. All keys in a request must be equal.
//
// The errors are meant for the client, and say what to change.
package keys

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"
)

const (
	namePlaceholder   = "{key}"
	secretPlaceholder = "{secret}"
	// maxBytes limits an encoded name, so that it fits a file name with a suffix.
	maxBytes = 200
)

// The errors of [Rules.Find].
var (
	ErrMissing  = errors.New("the request has no key")
	ErrInvalid  = errors.New("the key is invalid or ambiguous")
	ErrReserved = errors.New("the path is reserved for the proxy, by --callback or --alarm")
)

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// Rules says where requests have their keys. It is immutable.
type Rules struct {
	patterns    []string // the values of --key, for error messages
	placeholder string   // which they all have
	fixed       string   // the key of every request; there are then no other patterns

	// The same patterns, by where they have the key.
	paths   []prefix // the segments before the key: ["tenants"] for "/tenants/{key}/"
	domains domains  // ".example.com" for "{key}.example.com"
	headers []string // "X-Tenant" for "X-Tenant: {key}"
	params  []string // "room" for "?room={key}"
	cookies []string // "sid" for "Cookie: sid={secret}"

	keyless  []keylessPattern
	reserved []prefix // the paths of --callback and --alarm, which clients must not reach
}

// Fixed returns the key that every request has unless it matches --keyless, or "" if requests say which key they have.
func (rules *Rules) Fixed() string { return rules.fixed }

// ReadsHeader reports whether the header with that canonical name holds a key.
func (rules *Rules) ReadsHeader(name string) bool { return slices.Contains(rules.headers, name) }

// Find returns the percent-encoded key of r, or "" if r has none and matches a --keyless pattern.
func (rules *Rules) Find(r *http.Request) (string, error) {
	// HTTP/2 allows spaces in the method and the target. The application gets the request in HTTP/1, where spaces
	// separate those two, so a method such as "GET /other" would change the path. A valid method has the same
	// syntax as a header name.
	if !httpguts.ValidHeaderFieldName(r.Method) || strings.Contains(r.RequestURI, " ") {
		return "", invalidf("the method must be a token, and the target must have ' ' encoded as %%20")
	}
	path, err := splitPath(r)
	if err != nil {
		return "", err
	}
	for _, callback := range rules.reserved {
		if err := checkCallback(callback, path); err != nil {
			return "", err
		}
	}

	var found agreement
	if rules.fixed != "" && !rules.matchesKeyless(r) {
		found.add(rules.fixed, nil)
	}
	for _, p := range rules.paths {
		found.add(rules.pathKey(r, p, path))
	}
	found.add(rules.domains.key(r))
	for _, name := range rules.headers {
		found.add(headerKey(r.Header, name))
	}
	for _, name := range rules.params {
		found.add(queryKey(r.URL.RawQuery, name))
	}
	for _, name := range rules.cookies {
		found.add(cookieKey(r.Header, name))
	}

	if found.err == nil && found.key == "" && !rules.matchesKeyless(r) {
		return "", fmt.Errorf("%w: add it as in '%s', or have the path listed with --keyless",
			ErrMissing, strings.Join(rules.patterns, "' or '"))
	}
	key, err := found.result()
	if len(key) > maxBytes && !rules.Secret() {
		return "", invalidf("it has %d bytes when percent-encoded, and the limit is %d; use a shorter ID, or a hash",
			len(key), maxBytes)
	}
	return key, err
}

// pathKey returns the segment of path that follows p, unless --keyless names that segment.
func (rules *Rules) pathKey(r *http.Request, p prefix, path []string) (string, error) {
	key, err := p.key(path)
	if err != nil {
		return "", err
	}
	if rules.hasKeylessLiteral(r, len(p)) {
		return "", nil
	}
	return key, nil
}

// checkCallback rejects a path that some server could take for one that only the proxy may call.
func checkCallback(callback prefix, path []string) error {
	// callback.matches below rejects every ambiguous path, such as "//a". So first let through the paths that no server
	// could read as the callback's, because they do not even contain its first segment, ignoring case.
	mentionsCallback := strings.Contains(fold(strings.Join(path, "/")), fold(callback[0]))
	if !mentionsCallback {
		return nil
	}
	matches, err := callback.matches(path)
	if matches {
		return ErrReserved
	}
	return err
}

// matchesKeyless reports whether r matches a --keyless pattern.
func (rules *Rules) matchesKeyless(r *http.Request) bool {
	return slices.ContainsFunc(rules.keyless, func(l keylessPattern) bool { return l.matches(r) })
}

// hasKeylessLiteral reports whether r matches a --keyless pattern that has a fixed name at the given segment. That
// segment is then not a key. For example, with --key '/{key}/' and --keyless /static/, a request for
// /static/logo.png does not belong to a tenant "static".
func (rules *Rules) hasKeylessLiteral(r *http.Request, segment int) bool {
	return slices.ContainsFunc(rules.keyless, func(l keylessPattern) bool { return l.hasLiteral(segment) && l.matches(r) })
}

// Named returns the percent-encoded key that a response tells its client to send from now on, or "".
//
// For example, the response to a login names a new session ID in its Set-Cookie header.
func (rules *Rules) Named(response *http.Response) (string, error) {
	var found agreement
	for _, name := range rules.headers {
		found.add(response.Header.Get(name), nil)
	}
	for _, name := range rules.cookies {
		found.add(decodeCookie(assignedCookie(response, name)))
	}
	return found.result()
}

// agreement collects the keys that the patterns find in one request or response, and checks that they
// are equal. It keeps the first error.
type agreement struct {
	key string
	err error
}

// add records the result of one pattern. An empty key means that the pattern has found none.
func (a *agreement) add(key string, err error) {
	switch {
	case a.err != nil:
	case err != nil:
		a.err = err
	case a.key == "":
		a.key = key
	case key != "" && key != a.key:
		a.err = invalidf("it has two different values; send only one") // either may be a secret
	}
}

// result returns the percent-encoded key. It rejects a key with characters that parsers replace or
// trim, because the application could take two such keys for one tenant.
func (a *agreement) result() (string, error) {
	if a.err != nil {
		return "", a.err
	}
	for i, c := range a.key {
		if c == utf8.RuneError || unicode.IsControl(c) {
			return "", invalidf("it contains the byte 0x%02X; use printable UTF-8, or encode the ID as hexadecimal",
				a.key[i])
		}
	}
	switch {
	case strings.TrimSpace(a.key) != a.key:
		return "", invalidf("it begins or ends with a space; remove that, or encode the ID as hexadecimal")
	case a.key == "." || a.key == "..":
		return "", invalidf("it is %q, which is not a file name; add a prefix", a.key)
	}
	return url.PathEscape(a.key), nil
}
