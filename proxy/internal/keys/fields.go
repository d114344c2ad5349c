package keys

import (
	"encoding/hex"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode"

	"golang.org/x/net/http/httpguts"
)

// This file finds a key in a header, a query parameter or a cookie, which are all named fields.
//
// The application's parser must find the same key. But parsers differ in how they normalize a name,
// where they split fields, and which of two they take: given "room_id=a&room.id=b", PHP finds that
// room_id is b. So a request may have only one field that resembles the key's, and that field must
// have exactly the configured name.

// fold removes differences of case. Going through upper case also maps letters such as 'ſ' to 's'.
func fold(s string) string { return strings.ToLower(strings.ToUpper(s)) }

// skeleton returns the letters and digits of a name, in lower case: "Room_ID" becomes "roomid". Some
// parser may confuse two names that have the same skeleton.
func skeleton(name string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return c
		}
		return -1 // drops the character
	}, fold(name))
}

// hasSkeleton reports whether some parser could read name as a name with the skeleton want.
//
// A parser may end a name at a bracket or a NUL byte, or ignore those characters. So name is split there, and
// matches if its first few parts add up to want. For "room", that is true of "room[0]" and "ro[om", but not of
// "room_type" or "filter[room]".
func hasSkeleton(name, want string) bool {
	mayEnd := func(c rune) bool { return c == '[' || c == ']' || c == 0 }
	for part := range strings.FieldsFuncSeq(unescape(name), mayEnd) {
		rest, matches := strings.CutPrefix(want, skeleton(part))
		if !matches {
			return false
		}
		if rest == "" {
			return true
		}
		want = rest
	}
	return false
}

// unescape decodes the valid percent-escapes of s, and keeps the others.
func unescape(s string) string {
	before, after, found := strings.Cut(s, "%")
	if !found {
		return s
	}
	decoded := []byte(before)
	for part := range strings.SplitSeq(after, "%") {
		// Each part follows a "%". It is a valid escape if it begins with two hexadecimal digits.
		b, _ := hex.DecodeString(part[:min(2, len(part))])
		if len(b) == 1 {
			decoded = append(decoded, b[0])
			decoded = append(decoded, part[2:]...)
		} else {
			decoded = append(decoded, '%')
			decoded = append(decoded, part...)
		}
	}
	return string(decoded)
}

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
		rest, isKey := strings.CutPrefix(field, name+"=")
		repeats := l.mayRepeat && rest == value
		if isKey && (!found || repeats) {
			value = rest
			found = true
			continue
		}
		if l.resembles(field, want) {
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
	// field is one field by the standard, but a lenient parser may see several in it. So examine the text before
	// each "=", not only before the first.
	parts := strings.Split(field, "=")
	for i, name := range parts[:len(parts)-1] {
		name = strings.TrimSpace(name)
		if i == 0 && hasSkeleton(name, want) {
			return true
		}
		// A name can also follow a nonstandard separator, as "room" does in "a=1;room=2".
		separatorAt := strings.LastIndexAny(name, l.otherSeparators)
		if separatorAt >= 0 && hasSkeleton(name[separatorAt:], want) {
			return true
		}
	}
	return false
}

// queryKey returns the key in the query parameter with that name, or "".
func queryKey(query, name string) (string, error) {
	syntax := fieldList{kind: "query parameter", separator: "&", otherSeparators: ";"}
	value, err := syntax.find(query, name)
	if err != nil {
		return "", err
	}
	key, err := url.QueryUnescape(value)
	if err != nil {
		return "", invalidf("the query parameter %q contains '%%'; encode it as %%25", name)
	}
	return key, nil
}

// cookieKey returns the key in the cookie with that name, or "".
func cookieKey(h http.Header, name string) (string, error) {
	if err := checkEndToEnd(h, "Cookie"); err != nil {
		return "", err
	}
	syntax := fieldList{kind: "cookie", separator: ";", otherSeparators: ", \t", mayRepeat: true}
	value, err := syntax.find(strings.Join(h["Cookie"], ";"), name)
	if err != nil {
		return "", err
	}
	return decodeCookie(value)
}

// decodeCookie removes quotes and percent-encoding, as many frameworks do.
func decodeCookie(value string) (string, error) {
	if len(value) >= 2 && value[0] == '"' && value[len(value)-1] == '"' {
		value = value[1 : len(value)-1]
	}
	if i := strings.IndexAny(value, `"\, `); i >= 0 {
		return "", invalidf("the cookie contains %q; encode it as %%%02X", value[i], value[i])
	}
	key := unescape(value)
	if strings.HasPrefix(key, "j:") {
		return "", invalidf(`the cookie begins with "j:", which Express decodes as JSON; add a prefix`)
	}
	return key, nil
}

// setCookie returns the value that a response gives to a cookie, or "" if it deletes it.
func setCookie(response *http.Response, name string) (value string) {
	for _, line := range response.Header["Set-Cookie"] {
		field, attributes, _ := strings.Cut(line, ";")
		candidate, isKey := strings.CutPrefix(strings.TrimSpace(field), name+"=")
		if isKey && !deletesCookie(attributes) {
			value = candidate
		}
	}
	return value
}

// deletesCookie reports whether the attributes of a Set-Cookie header delete the cookie. It parses
// them with an empty value, because net/http rejects some values that browsers accept.
func deletesCookie(attributes string) bool {
	c, err := http.ParseSetCookie("name=;" + attributes)
	if err != nil {
		return false
	}
	expired := !c.Expires.IsZero() && c.Expires.Before(time.Now())
	// In net/http, a negative MaxAge stands for "Max-Age=0", and 0 for no Max-Age, in which case Expires applies.
	return c.MaxAge < 0 || (c.MaxAge == 0 && expired)
}
