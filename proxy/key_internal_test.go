package proxy

import (
	"bufio"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKeyIsTheOneThatAnyFrameworkFinds(t *testing.T) {
	const rejected = "rejected"
	for pattern, requests := range map[string]map[string]string{
		"/t/{key}/": {
			"/t/a/x": "a", "/t/a": "a", "/T/%61/": "a", "/t/a/x%2Fy//z": "a", "/t/": "", "/x/t/a": "",
			"/t//a": rejected, "//h/t/a": rejected, `/\h/t/a`: rejected, "/x/../t/a": rejected, "/t/a/%2e%2e/b": rejected, "/./t/a": rejected,
			"/t/a%2Fb": rejected, "/t;x/a": rejected, `/t\a`: rejected, "/%74/a": rejected, "/t/a#b": rejected,
		},
		"x-id: {key}": {"/ X-ID:a": "a", "/": "", "/ X-Id:a X-Id:b": rejected, "/ X_Id:b": rejected, "/ X-Id:a Connection:x-id": rejected},
		"{key}.b.org": {"/ Host:A.b.org.:80": "a", "/ Host:b.org": "", "/ Host:x.a.b.org": rejected, "/ X-Forwarded-Host:a.b.org": rejected},
		"Host: {key}": {"/ Host:a.org": "a.org"},
	} {
		find, err := parseKey(pattern)
		require.NoError(t, err)
		for text, want := range requests {
			fields := strings.Fields(text)
			r, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + fields[0] + " HTTP/1.1\n" + strings.Join(fields[1:], "\n") + "\n\n")))
			require.NoError(t, err)
			key, err := find(r)
			if err != nil {
				key = rejected
			}
			require.Equal(t, want, key, text)
		}
	}
}
