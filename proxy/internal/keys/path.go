package keys

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"unicode"

	"github.com/leasenode/leasenode/lease"
)

// This file finds a key in the path of a request, and matches the patterns of --keyless. [Rules.Find] calls it.
//
// Servers normalize paths differently. For example, some read "/t/a;x/" as "/t/a/", and "/t//a" as "/t/a". So every
// segment up to and including the key must be "plain": written so that all servers read it alike.

// isSeparator reports whether some server ends a path segment at c, even if it was percent-encoded.
func isSeparator(c rune) bool { return c == '/' || c == '\\' || c == ';' || unicode.IsControl(c) }

// splitPath returns the decoded segments of a path. It rejects ".." anywhere, because "/t/a/../b" seems to have the
// key a, but a server that resolves the path would serve b.
func splitPath(r *http.Request) ([]string, error) {
	if !strings.HasPrefix(r.URL.Path, "/") || strings.Contains(r.RequestURI, "#") {
		return nil, invalidf(`the target must begin with "/", and have "#" encoded as %%23`)
	}
	for part := range strings.FieldsFuncSeq(r.URL.Path, isSeparator) {
		if strings.TrimSpace(part) == ".." {
			return nil, invalidf(`the path contains ".."; send the resolved path`)
		}
	}

	// Split the path as the client has sent it, so that an encoded slash (%2F) stays within its segment. RawPath
	// has that form, unless it is the default encoding. EscapedPath alone would not do: it turns %2F into a slash
	// if the client has left any other character unencoded.
	sent := cmp.Or(r.URL.RawPath, r.URL.EscapedPath())
	segments := strings.Split(sent, "/")[1:]
	for i := range segments {
		segments[i], _ = url.PathUnescape(segments[i]) // the server has validated it
	}
	return segments, nil
}

// plainSegment returns segment i, or "" if the path ends before it. It fails if servers could disagree
// about what the segment is.
func plainSegment(path []string, i int) (string, error) {
	afterTrailingSlash := i == len(path)-1 && path[i] == ""
	if i >= len(path) || afterTrailingSlash {
		return "", nil
	}
	segment := path[i]
	for _, c := range segment {
		if isSeparator(c) {
			return "", invalidf("the path segment %.50q contains %q, at which some servers split it; "+
				"put such a key in a header or a query parameter, or encode the ID as base64url", segment, c)
		}
	}
	if segment == "" || segment == "." || strings.TrimSpace(segment) != segment {
		return "", invalidf("the path has the segment %.50q, which some servers drop or trim; send the resolved path",
			segment)
	}
	return segment, nil
}

// prefix is the first segments of a path. One in braces, such as {version}, matches any segment.
type prefix []string

func newPrefix(path string) prefix {
	return strings.FieldsFunc(path, func(c rune) bool { return c == '/' })
}

func isWildcard(segment string) bool {
	return strings.HasPrefix(segment, "{") && strings.HasSuffix(segment, "}")
}

// isPathPrefix reports whether s can precede the key in a path pattern, as "/api/{version}/" can.
func isPathPrefix(s string) bool {
	for _, segment := range newPrefix(s) {
		if isWildcard(segment) {
			segment = segment[1 : len(segment)-1]
		}
		if strings.ContainsAny(segment, "{}*?%$") || strings.HasSuffix(segment, "..") {
			return false
		}
	}
	return strings.HasPrefix(s, "/") && strings.HasSuffix(s, "/")
}

// matches reports whether path begins with p. It ignores case, as some routers do. If the
// application's router does not, the request goes to an owner needlessly, which does no harm.
func (p prefix) matches(path []string) (bool, error) {
	for i, want := range p {
		segment, err := plainSegment(path, i)
		equal := segment == want || isWildcard(want) || fold(segment) == fold(want)
		if segment == "" || !equal {
			return false, err // err is nil for a plain segment that differs, or a path that is too short
		}
	}
	return true, nil
}

// key returns the segment after p, or "" if path does not begin with p.
func (p prefix) key(path []string) (string, error) {
	matches, err := p.matches(path)
	if !matches {
		return "", err
	}
	return plainSegment(path, len(p))
}

// keylessPattern is a pattern of --keyless, in the syntax of [http.ServeMux]. Each has a mux of its own, because
// one mux would reject patterns that conflict.
type keylessPattern struct {
	mux  *http.ServeMux
	path prefix
}

func newKeylessPattern(pattern string) (l keylessPattern, err error) {
	invalid := &lease.InvalidError{
		Field:   "keyless",
		Problem: fmt.Sprintf("is %q", pattern),
		Limit:   "a pattern such as /login, /static/ or 'POST /mcp'",
	}
	if strings.ContainsAny(pattern, "*,?") { // the mux would take them literally
		return l, invalid
	}
	defer func() {
		if recover() != nil { // the only way in which a mux reports an invalid pattern
			err = invalid
		}
	}()

	method, path, _ := strings.Cut(pattern, "/")
	// In a pattern such as "static/", the mux would take "static" for a host.
	if method != "" && !strings.HasSuffix(method, " ") {
		return l, invalid
	}
	l = keylessPattern{mux: http.NewServeMux(), path: newPrefix(path)}
	l.mux.Handle(pattern, http.NotFoundHandler())
	return l, nil
}

func (l keylessPattern) matches(r *http.Request) bool {
	_, pattern := l.mux.Handler(r)
	return pattern != ""
}

// hasLiteral reports whether the pattern has a fixed name, not a wildcard, at that segment.
func (l keylessPattern) hasLiteral(segment int) bool {
	return segment < len(l.path) && !isWildcard(l.path[segment])
}
