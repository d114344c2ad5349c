package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/leasenode/leasenode/lease"
)

const (
	placeholder = "{key}"
	// maxKeyBytes limits an encoded key, so that it fits a file name with a suffix.
	maxKeyBytes = 200
)

// errAmbiguous rejects a request in which the application might find another key than the proxy does.
var errAmbiguous = errors.New("the key of the request is ambiguous, or longer than 200 bytes")

// keyFunc returns the key of a request, or "" if it has none.
type keyFunc func(*http.Request) (string, error)

// parseKey parses --key.
func parseKey(pattern string) (keyFunc, error) {
	before, after, found := strings.Cut(pattern, placeholder)
	header, isHeader := strings.CutSuffix(strings.TrimSpace(before), ":")
	switch {
	case !found || strings.ContainsAny(before+after, "{}*?%"):
	case strings.HasPrefix(before, "/") && strings.HasSuffix(before, "/") && (after == "" || after == "/"):
		return pathKey(segments(before)), nil
	case isHeader && strings.EqualFold(header, "Host"):
		return parseKey(placeholder + after)
	case isHeader && after == "" && httpguts.ValidHeaderFieldName(header):
		return headerKey(http.CanonicalHeaderKey(header)), nil
	case before == "" && !strings.ContainsAny(after, "/: "):
		return hostKey(strings.ToLower(strings.TrimSuffix(after, "."))), nil
	}
	return nil, &lease.InvalidError{Field: "key", Problem: fmt.Sprintf("is %q", pattern), Limit: "'/PREFIX/{key}/', 'HEADER: {key}' or '{key}.DOMAIN'"}
}

// pathKey accepts a path only if its strictest and its most lenient reading have the same key.
func pathKey(prefix []string) keyFunc {
	find := func(path []string) string {
		if len(path) > len(prefix) && slices.EqualFunc(path[:len(prefix)], prefix, strings.EqualFold) {
			return path[len(prefix)]
		}
		return ""
	}
	return func(r *http.Request) (string, error) {
		lenient := segments(r.URL.Path)
		key, err := url.PathUnescape(find(strings.Split(r.URL.EscapedPath(), "/")[1:]))
		if err != nil || key != find(lenient) || isIrregular(r, lenient) {
			return "", errAmbiguous
		}
		return key, nil
	}
}

// isIrregular reports whether a URL parser in the application could find a host, a fragment or a parent in the path.
func isIrregular(r *http.Request, path []string) bool {
	return strings.HasPrefix(r.URL.Path, "//") || strings.HasPrefix(r.URL.Path, `/\`) || strings.Contains(r.RequestURI, "#") || slices.Contains(path, "..")
}

// isUnder reports whether the application could find that the path of r begins with prefix.
func isUnder(r *http.Request, prefix []string) bool {
	path := segments(r.URL.Path)
	return isIrregular(r, path) || slices.EqualFunc(path[:min(len(path), len(prefix))], prefix, strings.EqualFold)
}

// segments splits a decoded path with every normalization that web frameworks apply, but keeps "..".
func segments(path string) []string {
	all := strings.FieldsFunc(path, func(r rune) bool { return r == '/' || r == '\\' })
	for i := range all {
		all[i], _, _ = strings.Cut(all[i], ";")
	}
	return slices.DeleteFunc(all, func(s string) bool { return s == "" || s == "." })
}

func headerKey(name string) keyFunc {
	cgi := strings.NewReplacer("-", "_", ".", "_") // as WSGI and PHP see names
	return func(r *http.Request) (string, error) {
		for other, values := range r.Header {
			if len(other) == len(name) && (other != name || len(values) > 1) && strings.EqualFold(cgi.Replace(other), cgi.Replace(name)) {
				return "", errAmbiguous
			}
		}
		if httpguts.HeaderValuesContainsToken(r.Header["Connection"], name) { // it would be removed
			return "", errAmbiguous
		}
		return r.Header.Get(name), nil
	}
}

func hostKey(suffix string) keyFunc {
	find := func(host string) string {
		host, _, _ = strings.Cut(strings.ToLower(strings.TrimSpace(host)), ":")
		if key, found := strings.CutSuffix(strings.TrimRight(host, "."), suffix); found {
			return key
		}
		return ""
	}
	return func(r *http.Request) (string, error) {
		key, forwarded := find(r.Host), strings.Split(strings.Join(r.Header["X-Forwarded-Host"], ","), ",")
		differs := func(host string) bool { return cmp.Or(find(host), key) != key }
		if suffix != "" && strings.Contains(key, ".") || strings.Contains(r.Host, "%") || slices.ContainsFunc(forwarded, differs) {
			return "", errAmbiguous
		}
		return key, nil
	}
}
