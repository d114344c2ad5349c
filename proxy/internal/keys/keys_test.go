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

// Most tests here are tables from a request to its expected result. A request is its target, followed by any
// headers, each after a "|". The result is the percent-encoded key, noKey, or rejected with a part of the error.
//
// The application parses each request again, and must find the same tenant as the proxy. So a key must have "one
// reading": a request that two parsers could understand differently is rejected.

const (
	noKey     = ""
	anyError  = ""
	errorMark = "!" // distinguishes an expected error from an expected key
)

// rejected is the expected result of a request whose error contains part.
func rejected(part string) string { return errorMark + part }

// parseRequest takes a target and headers, separated by "|".
func parseRequest(text string) (*http.Request, error) {
	target, headers, _ := strings.Cut(text, "|")
	return http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\n" + strings.ReplaceAll(headers, "|", "\n") + "\n\n")))
}

// check compares the result of each request with the expected one.
func check(t *testing.T, c keys.Config, requests map[string]string) {
	t.Helper()
	rules, err := keys.Parse(c)
	require.NoError(t, err)
	for text, want := range requests {
		r, err := parseRequest(text)
		require.NoError(t, err)
		key, err := rules.Find(r)
		if part, wantsError := strings.CutPrefix(want, errorMark); wantsError {
			assert.ErrorContains(t, err, part, text)
		} else if assert.NoError(t, err, text) {
			assert.Equal(t, want, key, text)
		}
	}
}

// lenient returns a configuration in which no path needs a key. An ambiguous key that the rules overlook then shows
// as noKey, instead of being rejected as missing.
func lenient(patterns ...string) keys.Config {
	return keys.Config{Keys: patterns, Keyless: []string{"/"}, Callback: "/hook"}
}

func TestPathKeyHasOneReading(t *testing.T) {
	check(t, lenient("/t/{key}/", "/api/{version}/{key}"), map[string]string{
		"/t/a/x":           "a",
		"/t/a":             "a",
		"/T/%61/":          "a",
		"/%74/a":           "a",
		"/t/a/x%2Fy//z;v":  "a",
		"/api/v2/b/x":      "b",
		"/t/":              noKey,
		"/x/t/a":           noKey,
		"/":                noKey,
		"/t/a@b.c+d:e":     "a@b.c+d:e",
		"/t/%C3%A9%20x%25": "%C3%A9%20x%25",

		// Some server would normalize each of these to a path with a key.
		"/t//a":         rejected(anyError),
		"//h/t/a":       rejected(anyError),
		`/\h/t/a`:       rejected(anyError),
		"/./t/a":        rejected(anyError),
		"/;x/t/a":       rejected(anyError),
		"/t%20/a":       rejected(anyError),
		"/t;x/a":        rejected(anyError),
		`/t\a`:          rejected(anyError),
		"/x/../t/a":     rejected(".."),
		"/t/a/%2e%2e/b": rejected(".."),
		"/t/a/..;/b":    rejected(".."),
		"/t/a#b":        rejected("%23"),
		"/t/a%2Fb":      rejected("'/'"),
		"/t/a%2Fb/{":    rejected("'/'"),
		"/t/a;b":        rejected("';'"),

		"/t/a%00":                        rejected(`'\x00'`),
		"/t/%FF":                         rejected("0xFF"),
		"/t/" + strings.Repeat("x", 201): rejected("limit is 200"),
		"/HOOK/":                         rejected("reserved"),
	})
}

func TestFieldKeyHasOneReading(t *testing.T) {
	check(t, lenient("x-id: {secret}", "?room={secret}", "Cookie: sid={secret}"), map[string]string{
		"/|X-ID:a/b":               "a%2Fb",
		"/|X-Id:a|X-Id:b":          rejected("once"),
		"/|X_Id:b":                 rejected("once"),
		"/|X-Id:a|Connection:x-id": rejected("Connection"),
		"/|X-Id:..":                rejected("prefix"),

		"/?x=1&room=a+b%3B": "a%20b%3B",
		"/?room=":           noKey,
		"/?room_type=x&next=/a?room=b&filter[room]=c": noKey,

		// Some parser would find another value for "room" in each of these.
		"/?room=a&room=b": rejected("once"),
		"/?room=a&room":   rejected("once"),
		"/?room&room=a":   rejected("once"),
		"/?x=1;room":      rejected("once"),
		"/?room;x=1":      rejected("once"),
		"/?Room=b":        rejected("once"),
		"/?r%6Fom=b":      rejected("once"),
		"/?room[0]=b":     rejected("once"),
		"/?[room]=b":      rejected("once"),
		"/?ro[om=b":       rejected("once"),
		"/?x=1;room=b":    rejected("once"),
		"/?room=a;b":      rejected("%3B"),
		"/?room=%zz":      rejected("%25"),
		"/?room=+a":       rejected("space"),

		`/|Cookie: x={"a":1, "sid":2}; sid="s%3Aa="; sid.sig=b`: "s:a=",
		"/|Cookie: sid=a|Cookie: sid=b":                         rejected("once"),

		"/|Cookie: x=1, sid=b": rejected("once"),
		"/|Cookie: x=1 sid=b":  rejected("once"),
		"/|Cookie: sid =b":     rejected("once"),
		`/|Cookie: sid="\141"`: rejected("%5C"),

		"/?room=a&%5Broom%5D%=b": rejected("once"),
		"/|Cookie: sid=j:7":      rejected("JSON"),
		`/|Cookie: sid="a; b"`:   rejected("%22"),
		"/|Cookie: sid=a; sid=a": "a",
		"/@a%2Fb;c?room=a":       "a",
		"//hook?room=a":          rejected(anyError),

		"/?room=a|X-Id:a|Cookie: sid=a": "a",
		"/?room=a|X-Id:b":               rejected(`two different values`),
	})
}

func TestHostKeyHasOneReading(t *testing.T) {
	check(t, lenient("{key}.b.org", "{key}.eu.b.org"), map[string]string{
		"/|Host:A.b.org.:80":    "a",
		"/|Host:a.eu.b.org":     "a",
		"/|Host:b.org":          noKey,
		"/|Host:[::1]:80":       noKey,
		"/|Host:[::1%.a.b.org]": rejected(anyError),
		"/|Host:x.a.b.org":      rejected("'.'"),
		"/|Host:a.b.com":        rejected("KEY.b.org"),
		"/|Host:%61.b.org":      rejected(`"%"`),
		"/|Host:a.b.org|X-Forwarded-Host:a.b.org:443": "a",
		"/|Host:a.b.org|X-Forwarded-Host:c.b.com":     rejected("forwarded"),
		"/|Host:b.org|Forwarded:for=x;Host=c.b.org":   rejected("forwarded"),
	})
	check(t, lenient("Host: {key}"), map[string]string{"/|Host:a.org": "a.org"})
}

// A keyless pattern covers the paths below it only if it ends in a slash. A fixed name in the key's place ("new") is
// not a key, but a wildcard there still is. All requests are GETs, so none matches "POST /mcp".
func TestRequestWithoutAKeyMustBeListed(t *testing.T) {
	check(t, keys.Config{
		Keys:    []string{"/t/{key}/"},
		Keyless: []string{"/login", "/static/", "POST /mcp", "/t/new", "/t/{id}/logo"},
	}, map[string]string{
		"/login":           noKey,
		"/static/a/b":      noKey,
		"/t/new":           noKey,
		"/t/a/logo":        "a",
		"/":                rejected("--keyless"),
		"/login/x":         rejected("'/t/{key}/'"),
		"/mcp":             rejected("no key"),
		"/static/..%2Ft/a": rejected(".."),
	})
}

// HTTP/2 allows spaces in the method and the target. Passed on in HTTP/1, they would make a different request line.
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
	for _, pattern := range []string{
		"", "/t/", "/t{key}", "/*/{key}", "/{key}/x", "?{key}", "Cookie: {key}", "A B: {key}", "{key}/x",
		"tenant", "Main",
		"X-Tenant", "x-tenant", "X-Tenant:", "X-Tenant: key", "{tenant}", "{key", "key}", "?room=", "key.example.com", "t/key",
	} {
		_, err := keys.Parse(keys.Config{Keys: []string{pattern}})
		assert.Equal(t, lease.CodeInvalid, lease.CodeOf(err), pattern)
	}
	for _, pattern := range []string{"", "login", "pkg.Service/Method", "/static/*", "/a,/b", "/{"} {
		_, err := keys.Parse(keys.Config{Keyless: []string{pattern}})
		assert.Equal(t, lease.CodeInvalid, lease.CodeOf(err), pattern)
	}
}

func TestParseKeepsSecretsAndNamesApart(t *testing.T) {
	for want, patterns := range map[string][]string{
		`"Cookie: sid={secret}"`:     {"Cookie: sid={key}"},
		`"authorization: {secret}"`:  {"authorization: {key}"},
		`"Mcp-Session-Id: {secret}"`: {"Mcp-Session-Id: {key}"},
		`is "/t/{key}/"`:             {"/t/{key}/", "Cookie: sid={secret}"},
		"the only --key":             {"main", "/t/{key}/"},
		`is "/{key}/{secret}/"`:      {"/{key}/{secret}/"},
	} {
		_, err := keys.Parse(keys.Config{Keys: patterns})
		assert.ErrorContains(t, err, want)
	}
}

func TestFixedKeyIsInEveryRequestThatIsNotKeyless(t *testing.T) {
	check(t, keys.Config{Keys: []string{"main"}, Keyless: []string{"/static/"}, Callback: "/hook"}, map[string]string{
		"/":                  "main",
		"/t/other?key=other": "main",
		"/static/logo.png":   noKey,
		"/static/../api":     rejected(".."),
		"/hook":              rejected("reserved"),
	})
}

func TestFixedKeyCannotBeTakenFromEveryRequest(t *testing.T) {
	_, err := keys.Parse(lenient("main"))
	assert.ErrorContains(t, err, "no request would go to the leader")
	_, err = keys.Parse(keys.Config{Keys: []string{"main"}, Keyless: []string{"/{path...}"}})
	assert.ErrorContains(t, err, "no request would go to the leader")
}

func TestSecretCanBeLongerThanAName(t *testing.T) {
	token := strings.Repeat("x", 2000)
	check(t, lenient("Authorization: {secret}"), map[string]string{"/|Authorization:Bearer " + token: "Bearer%20" + token})
}

func TestResponseNamesTheKeyThatTheClientSendsNext(t *testing.T) {
	rules, err := keys.Parse(lenient("Cookie: sid={secret}"))
	require.NoError(t, err)
	for cookie, want := range map[string]string{
		"sid=s%3Aa; Path=/":      "s:a",
		"sid=é":                  "%C3%A9",
		"other=a":                noKey,
		"sid=deleted; Max-Age=0": noKey,
		"sid=x; Expires=Thu, 01 Jan 1970 00:00:01 GMT": noKey,
	} {
		key, err := rules.Named(&http.Response{Header: http.Header{"Set-Cookie": {cookie}}})
		require.NoError(t, err)
		assert.Equal(t, want, key, cookie)
	}
}

// FuzzFind checks that, in a request that the rules accept, the standard library finds the same key or none.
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
