package keys

import (
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode"

	"golang.org/x/net/http/httpguts"
)

// Headers, query parameters and cookies are all named fields. Parsers differ in how they normalize a
// name, where they split fields, and which of two they take. So there must be at most one field that
// resembles the key's, and it must have exactly that name.

func fold(s string) string { return strings.ToLower(strings.ToUpper(s)) }

// skeleton returns what is left of a name after any normalization: its letters and digits, without an
// index as in room[0].
func skeleton(name string) string {
	var letters strings.Builder
	for _, c := range fold(unescapeIfValid(name)) {
		switch {
		case unicode.IsLetter(c), unicode.IsDigit(c):
			letters.WriteRune(c)
		case letters.Len() > 0 && (c == '[' || c == ']' || c == 0):
			return letters.String()
		}
	}
	return letters.String()
}

func unescapeIfValid(s string) string {
	if unescaped, err := url.PathUnescape(s); err == nil {
		return unescaped
	}
	return s
}

func ambiguousField(kind, name string) error {
	return invalidf("send the %s %q once, and no other with a similar name", kind, name)
}

func headerKey(h http.Header, name string) (string, error) {
	want := skeleton(name)
	for other, values := range h {
		if (other != name || len(values) > 1) && skeleton(other) == want {
			return "", ambiguousField("header", name)
		}
	}
	return h.Get(name), checkEndToEnd(h, name)
}

// checkEndToEnd rejects a header that would be removed before it reaches the application.
func checkEndToEnd(h http.Header, name string) error {
	if httpguts.HeaderValuesContainsToken(h["Connection"], name) {
		return invalidf("remove %q from the Connection header", name)
	}
	return nil
}

// fieldList is the syntax of a list of NAME=VALUE fields.
type fieldList struct {
	kind string
	// separator is the standard one. Some parsers also split at the characters of others.
	separator, others string
}

// find returns the undecoded value of a field.
func (l fieldList) find(list, name string) (value string, err error) {
	want, found := skeleton(name), false
	for field := range strings.SplitSeq(list, l.separator) {
		field = strings.Trim(field, " \t")
		if rest, isKey := strings.CutPrefix(field, name+"="); isKey && !found {
			value, found = rest, true
			continue
		}
		if l.resembles(field, want) {
			return "", ambiguousField(l.kind, name)
		}
	}
	if i := strings.IndexAny(value, l.others); i >= 0 {
		return "", invalidf("the %s %q contains %q; encode it as %%%02X", l.kind, name, value[i], value[i])
	}
	return value, nil
}

// resembles reports whether some parser could find a name with the skeleton want in field.
func (l fieldList) resembles(field, want string) bool {
	assignments := strings.Split(field, "=")
	for i, name := range assignments[:len(assignments)-1] {
		name = strings.TrimSpace(name)
		split := strings.LastIndexAny(name, l.others)
		if i == 0 && skeleton(name) == want || split >= 0 && skeleton(name[split:]) == want {
			return true
		}
	}
	return false
}

func queryKey(query, name string) (string, error) {
	value, err := fieldList{kind: "query parameter", separator: "&", others: ";"}.find(query, name)
	if err != nil {
		return "", err
	}
	key, err := url.QueryUnescape(value)
	if err != nil {
		return "", invalidf("the query parameter %q contains '%%'; encode it as %%25", name)
	}
	return key, nil
}

func cookieKey(h http.Header, name string) (string, error) {
	if err := checkEndToEnd(h, "Cookie"); err != nil {
		return "", err
	}
	value, err := fieldList{kind: "cookie", separator: ";", others: ", \t"}.find(strings.Join(h["Cookie"], ";"), name)
	if err != nil {
		return "", err
	}
	return decodeCookie(value)
}

// decodeCookie removes quotes and percent-encoding, as many frameworks do.
func decodeCookie(value string) (string, error) {
	value = strings.Trim(value, `"`)
	if i := strings.IndexAny(value, `"\, `); i >= 0 {
		return "", invalidf("the cookie contains %q; encode it as %%%02X", value[i], value[i])
	}
	return unescapeIfValid(value), nil
}

// setCookie returns the value that a response gives to a cookie, or "" if it deletes it.
func setCookie(response *http.Response, name string) (value string) {
	for _, c := range response.Cookies() {
		expired := c.MaxAge < 0 || c.MaxAge == 0 && !c.Expires.IsZero() && c.Expires.Before(time.Now())
		if c.Name == name && !expired {
			value = c.Value
		}
	}
	return value
}
