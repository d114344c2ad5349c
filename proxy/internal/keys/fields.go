package keys

import (
	"iter"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// This file finds a key in a header, a query parameter or a cookie, which are all named fields.
//
// The application's parser must find the same key. But parsers differ in how they normalize a name,
// where they split fields, and which of two they take: given "room_id=a&room.id=b", PHP finds that
// room_id is b. So a request may have only one field that resembles the key's, and that field must
// have exactly the configured name. Two names resemble each other if they have the same [skeleton], which
// ignores case and punctuation.

func ambiguousField(kind, name string) error {
	return invalidf("send the %s %q once, and no other with a similar name", kind, name)
}

// headerKey returns the key in the header with that name, or "".
func headerKey(h http.Header, name string) (string, error) {
	want := skeleton(name)
	for other, values := range h {
		isExtra := other != name || len(values) > 1
		if isExtra && hasSkeleton(other, want) {
			return "", ambiguousField("header", name)
		}
	}
	return h.Get(name), checkEndToEnd(h, name)
}

// checkEndToEnd rejects a request whose Connection header lists the header name. HTTP requires proxies to remove
// such a header, so the application would not see the key by which the request was routed.
func checkEndToEnd(h http.Header, name string) error {
	if httpguts.HeaderValuesContainsToken(h["Connection"], name) {
		return invalidf("remove %q from the Connection header", name)
	}
	return nil
}

// fieldList is the syntax of a list of NAME=VALUE fields.
type fieldList struct {
	// kind is what error messages call a field.
	kind string
	// separator is what the standard puts between fields.
	separator string
	// otherSeparators has the characters at which some parsers also split.
	otherSeparators string
	// mayRepeat allows equal fields. A browser sends those if it has a cookie for two scopes.
	mayRepeat bool
}

// find returns the undecoded value of the field with that name, or "". It fails if a parser could find
// a different value.
func (l fieldList) find(list, name string) (value string, err error) {
	want := skeleton(name)
	found := false
	for field := range strings.SplitSeq(list, l.separator) {
		field = strings.Trim(field, " \t")
		if !strings.Contains(field, "=") { // most parsers read "room" as "room="
			field += "="
		}
		candidate, hasName := strings.CutPrefix(field, name+"=")
		switch {
		case hasName && !found:
			value = candidate
			found = true
		case hasName && l.mayRepeat && candidate == value: // a harmless duplicate
		case hasName || l.resembles(field, want):
			return "", ambiguousField(l.kind, name)
		}
	}
	if i := strings.IndexAny(value, l.otherSeparators); i >= 0 {
		return "", invalidf("the %s %q contains %q; encode it as %%%02X", l.kind, name, value[i], value[i])
	}
	return value, nil
}

// resembles reports whether some parser could find a name with the skeleton want in field.
func (l fieldList) resembles(field, want string) bool {
	for name := range l.possibleNames(field) {
		if hasSkeleton(name, want) {
			return true
		}
	}
	return false
}

// possibleNames yields what some parser could take for a name in field. By the standard, the query "a=1;room=2" is one
// field with the name "a". A lenient parser also finds "room".
func (l fieldList) possibleNames(field string) iter.Seq[string] {
	return func(yield func(string) bool) {
		// A name can be in any part that "=" follows: here in "a" and in "1;room".
		parts := strings.Split(field, "=")
		for i, beforeEquals := range parts[:len(parts)-1] {
			beforeEquals = strings.TrimSpace(beforeEquals)
			if i == 0 && !yield(beforeEquals) {
				return
			}
			// This yields ";room". The separator does no harm, because names are compared without punctuation.
			separatorAt := strings.LastIndexAny(beforeEquals, l.otherSeparators)
			if separatorAt >= 0 && !yield(beforeEquals[separatorAt:]) {
				return
			}
		}
	}
}

// queryKey returns the key in the query parameter with that name, or "".
func queryKey(query, name string) (string, error) {
	syntax := fieldList{kind: "query parameter", separator: "&", otherSeparators: ";"}
	value, err := syntax.find(query, name)
	if err != nil {
		return "", err
	}
	if hidesEmptyParameter(query, name) {
		return "", ambiguousField(syntax.kind, name)
	}
	key, err := url.QueryUnescape(value)
	if err != nil {
		return "", invalidf("the query parameter %q contains '%%'; encode it as %%25", name)
	}
	return key, nil
}

// hidesEmptyParameter reports whether a parser that also splits at ";" would find the name without a value, as it finds
// "room" in "x=1;room". Cookies have no such rule, because it would reject ordinary values such as "my room".
func hidesEmptyParameter(query, name string) bool {
	for field := range strings.SplitSeq(query, "&") {
		if !strings.Contains(field, ";") {
			continue
		}
		for part := range strings.SplitSeq(field, ";") {
			if !strings.Contains(part, "=") && hasSkeleton(part, skeleton(name)) {
				return true
			}
		}
	}
	return false
}
