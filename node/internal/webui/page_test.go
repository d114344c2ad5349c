package webui_test

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/node/internal/webui"
)

func get(t *testing.T, method, path string, header http.Header) *http.Response {
	t.Helper()
	r := httptest.NewRequest(method, path, nil)
	maps.Copy(r.Header, header)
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
		assert.Equal(t, kinds[extension], header.Get("Content-Type"), path)
		assert.Equal(t, "no-cache", header.Get("Cache-Control"), path)
		assert.Equal(t, "nosniff", header.Get("X-Content-Type-Options"), path)
		assert.Equal(t, "no-referrer", header.Get("Referrer-Policy"), path)

		policy := header.Get("Content-Security-Policy")
		for _, part := range []string{
			"default-src 'none'",
			"script-src 'self'",
			"style-src 'self'",
			"connect-src 'self'",
			"frame-ancestors 'none'",
			"require-trusted-types-for 'script'",
		} {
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
	again := get(t, http.MethodGet, "/app.js", http.Header{"If-None-Match": {tag}})
	assert.Equal(t, http.StatusNotModified, again.StatusCode)
	other := get(t, http.MethodGet, "/app.js", http.Header{"If-None-Match": {`"other"`}})
	assert.Equal(t, http.StatusOK, other.StatusCode)
	if style := get(t, http.MethodGet, "/style.css", nil).Header.Get("ETag"); style == tag {
		t.Error("two files have the same ETag")
	}
}

func TestUnknownPathsAndMethodsAreRejected(t *testing.T) {
	for _, path := range []string{"/static/", "/static/app.js", "/page.go", "/../page.go", "/favicon.ico"} {
		assert.Equal(t, http.StatusNotFound, get(t, http.MethodGet, path, nil).StatusCode, path)
	}
	post := get(t, http.MethodPost, "/", nil)
	assert.Equal(t, http.StatusMethodNotAllowed, post.StatusCode)
	assert.Equal(t, "GET, HEAD", post.Header.Get("Allow"))
}

// This checks the source. In the browser, the Content Security Policy enforces the same rules.
func TestSourceAvoidsExternalResourcesAndHTMLParsing(t *testing.T) {
	banned := regexp.MustCompile(`(?i)` + strings.Join([]string{
		`innerHTML|outerHTML|insertAdjacentHTML|document\.write|DOMParser|setHTML|srcdoc`, // text parsed as HTML
		`\beval\(|new Function`,                         // text run as code
		`(src|href|url|from|import)\W{1,3}(https?:)?//`, // other hosts
		`<style|\sstyle=|\son[a-z]+=`,                   // inline styles, handlers
	}, "|"))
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
