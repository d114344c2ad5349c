package sidecar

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

const placeholder = "{key}"

// errAmbiguous rejects a request in which the application might find another key than the proxy does.
var errAmbiguous = errors.New("the key of the request is ambiguous")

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
		// A URL parser in the application would find a host or a fragment.
		reparsed := strings.HasPrefix(r.URL.Path, "//") || strings.HasPrefix(r.URL.Path, `/\`) || strings.Contains(r.RequestURI, "#")
		if err != nil || key != find(lenient) || slices.Contains(lenient, "..") || reparsed {
			return "", errAmbiguous
		}
		return key, nil
	}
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
		return r.Header.Get(name), nil
	}
}

func hostKey(suffix string) keyFunc {
	return func(r *http.Request) (string, error) {
		host, _, _ := strings.Cut(strings.ToLower(r.Host), ":")
		key, found := strings.CutSuffix(strings.TrimRight(host, "."), suffix)
		switch {
		case !found:
			return "", nil
		case suffix != "" && strings.Contains(key, "."):
			return "", errAmbiguous
		}
		return key, nil
	}
}
