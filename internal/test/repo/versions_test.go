package repo_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// versionIn returns the first group of the first match of pattern in a file.
func versionIn(t *testing.T, path, pattern string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s does not match %s", path, pattern)
	}
	return string(match[1])
}

func newestVersion(t *testing.T) string {
	t.Helper()
	return versionIn(t, "CHANGELOG.md", `(?m)^## \[(\d+\.\d+\.\d+)\]`)
}

// TestVersionsAgree checks that every artifact has the newest version in the changelog.
func TestVersionsAgree(t *testing.T) {
	newest := newestVersion(t)
	for _, place := range []struct{ path, pattern string }{
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^version: (.*)$`},
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^appVersion: (.*)$`},
		{"deploy/kubernetes/manifests/leasenode.yaml", `(?m)^ *image: .*:(.*)$`},
		{"deploy/kubernetes/README.md", `(?m)^make image .*:(.*)$`},
		{"cmd/leasenode/version.go", `(?m)^const release = "(.*)"$`},
		{"clients/typescript/package.json", `"version": "(.*)"`},
		{"clients/typescript/package-lock.json", `"version": "(.*)"`},
		{"clients/python/pyproject.toml", `(?m)^version = "(.*)"$`},
		{"clients/python/README.md", `/blob/v([^/]+)/`},
		{"clients/typescript/README.md", `/blob/v([^/]+)/`},
		{"docs/getting-started/install.md", `dist/([^/]+)/`},
	} {
		if got := versionIn(t, place.path, place.pattern); got != newest {
			t.Errorf("%s: %s matches version %s, want %s", place.path, place.pattern, got, newest)
		}
	}
}
