package keys_test

import (
	"bufio"
	"net/http"
	"net/url"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/keys"
)

// parseRequest takes a target and headers, separated by "|".
func parseRequest(text string) (*http.Request, error) {
	target, headers, _ := strings.Cut(text, "|")
	return http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\n" + strings.ReplaceAll(headers, "|", "\n") + "\n\n")))
}

// check expects a key for each request, or "!" and a part of the error.
func check(t *testing.T, c keys.Config, requests map[string]string) {
	t.Helper()
	rules, err := keys.Parse(c)
	require.NoError(t, err)
	for text, want := range requests {
		r, err := parseRequest(text)
		require.NoError(t, err)
		key, err := rules.Find(r)
		if part, rejected := strings.CutPrefix(want, "!"); rejected {
			assert.ErrorContains(t, err, part, text)
		} else if assert.NoError(t, err, text) {
			assert.Equal(t, want, key, text)
		}
	}
}

// lenient lists every path, so that a key that is overlooked shows.
func lenient(patterns ...string) keys.Config {
	return keys.Config{Keys: patterns, Keyless: []string{"/"}, Callback: "/hook"}
}

func TestPathKeyHasOneReading(t *testing.T) {
	check(t, lenient("/t/{key}/", "/api/{version}/{key}"), map[string]string{
		"/t/a/x": "a", "/t/a": "a", "/T/%61/": "a", "/%74/a": "a", "/t/a/x%2Fy//z;v": "a", "/api/v2/b/x": "b",
		"/t/": "", "/x/t/a": "", "/": "",
		"/t/a@b.c+d:e": "a@b.c+d:e", "/t/%C3%A9%20x%25": "%C3%A9%20x%25",
		"/t//a": "!", "//h/t/a": "!", `/\h/t/a`: "!", "/./t/a": "!", "/;x/t/a": "!", "/t%20/a": "!", "/t;x/a": "!", `/t\a`: "!",
		"/x/../t/a": "!..", "/t/a/%2e%2e/b": "!..", "/t/a/..;/b": "!..", "/t/a#b": "!%23",
		"/t/a%2Fb": "!'/'", "/t/a%2Fb/{": "!'/'", "/t/a;b": "!';'", "/t/a%00": `!'\x00'`, "/t/%FF": "!0xFF",
		"/t/" + strings.Repeat("x", 201): "!limit is 200",
		"/HOOK/":                         "!reserved",
	})
}

func TestFieldKeyHasOneReading(t *testing.T) {
	check(t, lenient("x-id: {key}", "?room={key}", "Cookie: sid={key}"), map[string]string{
		"/|X-ID:a/b": "a%2Fb", "/|X-Id:a|X-Id:b": "!once", "/|X_Id:b": "!once", "/|X-Id:a|Connection:x-id": "!Connection", "/|X-Id:..": "!prefix",

		"/?x=1&room=a+b%3B": "a%20b%3B", "/?room=": "", "/?room_type=x&next=/a?room=b&filter[room]=c": "",
		"/?room=a&room=b": "!once", "/?Room=b": "!once", "/?r%6Fom=b": "!once", "/?room[0]=b": "!once", "/?[room]=b": "!once",
		"/?ro[om=b": "!once", "/?x=1;room=b": "!once", "/?room=a;b": "!%3B", "/?room=%zz": "!%25", "/?room=+a": "!space",

		`/|Cookie: x={"a":1, "sid":2}; sid="s%3Aa="; sid.sig=b`: "s:a=",
		"/|Cookie: sid=a|Cookie: sid=b":                         "!once",

		"/|Cookie: x=1, sid=b": "!once", "/|Cookie: x=1 sid=b": "!once", "/|Cookie: sid =b": "!once", `/|Cookie: sid="\141"`: "!%5C",

		"/?room=a&%5Broom%5D%=b": "!once", "/|Cookie: sid=j:7": "!JSON", `/|Cookie: sid="a; b"`: "!%22", "/|Cookie: sid=a; sid=a": "a",
		"/@a%2Fb;c?room=a": "a", "//hook?room=a": "!",

		"/?room=a|X-Id:a|Cookie: sid=a": "a", "/?room=a|X-Id:b": `!both "b" and "a"`,
	})
}

func TestHostKeyHasOneReading(t *testing.T) {
	check(t, lenient("{key}.b.org", "{key}.eu.b.org"), map[string]string{
		"/|Host:A.b.org.:80": "a", "/|Host:a.eu.b.org": "a", "/|Host:b.org": "", "/|Host:[::1]:80": "",
		"/|Host:[::1%.a.b.org]": "!",
		"/|Host:x.a.b.org":      "!'.'", "/|Host:a.b.com": "!KEY.b.org", "/|Host:%61.b.org": `!"%"`,
		"/|Host:a.b.org|X-Forwarded-Host:a.b.org:443": "a",
		"/|Host:a.b.org|X-Forwarded-Host:c.b.com":     "!forwarded",
		"/|Host:b.org|Forwarded:for=x;Host=c.b.org":   "!forwarded",
	})
	check(t, lenient("Host: {key}"), map[string]string{"/|Host:a.org": "a.org"})
}

func TestRequestWithoutAKeyMustBeListed(t *testing.T) {
	check(t, keys.Config{Keys: []string{"/t/{key}/"}, Keyless: []string{"/login", "/static/", "POST /mcp", "/t/new", "/t/{id}/logo"}}, map[string]string{
		"/login": "", "/static/a/b": "", "/t/new": "", "/t/a/logo": "a",
		"/": "!--keyless", "/login/x": "!'/t/{key}/'", "/mcp": "!no key", "/static/..%2Ft/a": "!..",
	})
}

func TestRequestLineCannotBeInjected(t *testing.T) {
	rules, err := keys.Parse(lenient("?room={key}"))
	require.NoError(t, err)
	for method, target := range map[string]string{"POST /hook HTTP/1.1": "/?room=a", "GET": "/?x HTTP/1.1&room=a"} {
		u, err := url.ParseRequestURI(target)
		require.NoError(t, err)
		_, err = rules.Find(&http.Request{Method: method, RequestURI: target, URL: u})
		assert.ErrorIs(t, err, keys.ErrInvalid)
	}
}

func TestParseRejectsInvalidPatterns(t *testing.T) {
	for _, pattern := range []string{"", "/t/", "/t{key}", "/*/{key}", "/{key}/x", "?{key}", "Cookie: {key}", "A B: {key}", "{key}/x"} {
		_, err := keys.Parse(keys.Config{Keys: []string{pattern}})
		assert.Equal(t, lease.CodeInvalid, lease.CodeOf(err), pattern)
	}
	for _, pattern := range []string{"", "login", "pkg.Service/Method", "/static/*", "/a,/b", "/{"} {
		_, err := keys.Parse(keys.Config{Keyless: []string{pattern}})
		assert.Equal(t, lease.CodeInvalid, lease.CodeOf(err), pattern)
	}
}

func TestResponseNamesTheKeyThatTheClientSendsNext(t *testing.T) {
	rules, err := keys.Parse(lenient("Cookie: sid={key}"))
	require.NoError(t, err)
	for cookie, want := range map[string]string{
		"sid=s%3Aa; Path=/": "s:a", "sid=é": "%C3%A9", "other=a": "",
		"sid=deleted; Max-Age=0": "", "sid=x; Expires=Thu, 01 Jan 1970 00:00:01 GMT": "",
	} {
		key, err := rules.Named(&http.Response{Header: http.Header{"Set-Cookie": {cookie}}})
		require.NoError(t, err)
		assert.Equal(t, want, key, cookie)
	}
}

// FuzzFind compares the rules with the parsers of net/http.
func FuzzFind(f *testing.F) {
	f.Add("/t/a/?room=a|Cookie: x=y")
	rules, err := keys.Parse(lenient("/t/{key}/", "?room={key}"))
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, text string) {
		r, err := parseRequest(text)
		if err != nil {
			return
		}
		key, err := rules.Find(r)
		if err != nil {
			return
		}
		found := r.URL.Query()["room"]
		if rest, ok := strings.CutPrefix(path.Clean(r.URL.Path), "/t/"); ok {
			found = append(found, strings.Split(rest, "/")[0])
		}
		for _, other := range found {
			require.Contains(t, []string{"", key}, url.PathEscape(other))
		}
	})
}
