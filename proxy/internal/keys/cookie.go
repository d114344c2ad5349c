package keys

import (
	"net/http"
	"strings"
	"time"
)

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

// assignedCookie returns the value that a response gives to a cookie, or "" if it deletes it.
func assignedCookie(response *http.Response, name string) (value string) {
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
