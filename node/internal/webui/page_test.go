package webui_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/node/internal/webui"
)

func get(t *testing.T, method, path string, header http.Header) *http.Response {
	t.Helper()
	r := httptest.NewRequest(method, path, nil)
	for name, values := range header {
		r.Header[name] = values
	}
	recorder := httptest.NewRecorder()
	webui.New().ServeHTTP(recorder, r)
	return recorder.Result()
}

func TestFilesHaveContentTypeAndSecurityHeaders(t *testing.T) {
	entries, err := os.ReadDir("static")
	require.NoError(t, err)
	kinds := map[string]string{
		"html": "text/html; charset=utf-8",
		"css":  "text/css; charset=utf-8",
		"js":   "text/javascript; charset=utf-8",
		"svg":  "image/svg+xml",
	}
	paths := []string{"/"}
	for _, entry := range entries {
		paths = append(paths, "/"+entry.Name())
	}

	for _, path := range paths {
		response := get(t, http.MethodGet, path, nil)
		if response.StatusCode != http.StatusOK {
			t.Errorf("GET %s = %s, want 200", path, response.Status)
		}
		extension := path[strings.LastIndexByte(path, '.')+1:]
		if path == "/" {
			extension = "html"
		}

		header := response.Header
		for name, want := range map[string]string{"Content-Type": kinds[extension], "Cache-Control": "no-cache", "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"} {
			if got := header.Get(name); got != want {
				t.Errorf("%s: %s = %q, want %q", path, name, got, want)
			}
		}

		policy := header.Get("Content-Security-Policy")
		for _, part := range []string{"default-src 'none'", "script-src 'self'", "style-src 'self'", "connect-src 'self'", "frame-ancestors 'none'", "require-trusted-types-for 'script'"} {
			if !strings.Contains(policy, part) {
				t.Errorf("%s: the policy lacks %s", path, part)
			}
		}
		if strings.Contains(policy, "unsafe") {
			t.Errorf("%s: the policy has an unsafe directive: %s", path, policy)
		}
	}
}

func TestFilesAreCachedByETag(t *testing.T) {
	first := get(t, http.MethodGet, "/app.js", nil)
	tag := first.Header.Get("ETag")
	if tag == "" {
		t.Fatal("there is no ETag")
	}
	if again := get(t, http.MethodGet, "/app.js", http.Header{"If-None-Match": {tag}}); again.StatusCode != http.StatusNotModified {
		t.Errorf("GET with a matching ETag = %s, want 304", again.Status)
	}
	if other := get(t, http.MethodGet, "/app.js", http.Header{"If-None-Match": {`"other"`}}); other.StatusCode != http.StatusOK {
		t.Errorf("GET with another ETag = %s, want 200", other.Status)
	}
	if style := get(t, http.MethodGet, "/style.css", nil).Header.Get("ETag"); style == tag {
		t.Error("two files have the same ETag")
	}
}

func TestUnknownPathsAndMethodsAreRejected(t *testing.T) {
	for path, want := range map[string]int{"/static/": 404, "/static/app.js": 404, "/page.go": 404, "/../page.go": 404, "/favicon.ico": 404} {
		if response := get(t, http.MethodGet, path, nil); response.StatusCode != want {
			t.Errorf("GET %s = %s, want %d", path, response.Status, want)
		}
	}
	if response := get(t, http.MethodPost, "/", nil); response.StatusCode != http.StatusMethodNotAllowed || response.Header.Get("Allow") != "GET, HEAD" {
		t.Errorf("POST = %s with Allow %q, want 405 with GET and HEAD", response.Status, response.Header.Get("Allow"))
	}
}

// This checks the source. In the browser, the Content Security Policy enforces the same rules.
func TestSourceAvoidsExternalResourcesAndHTMLParsing(t *testing.T) {
	banned := regexp.MustCompile(`(?i)innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function|DOMParser|setHTML|srcdoc|(src|href|url|from|import)\W{1,3}(https?:)?//|<style|\sstyle=|\son[a-z]+=`)
	entries, err := os.ReadDir("static")
	require.NoError(t, err)
	for _, entry := range entries {
		data, err := os.ReadFile("static/" + entry.Name())
		require.NoError(t, err)
		for _, found := range banned.FindAll(data, -1) {
			t.Errorf("%s contains the banned text %q", entry.Name(), found)
		}
	}
}
