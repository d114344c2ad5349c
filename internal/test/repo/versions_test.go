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

// TestVersionsAgree checks that every artifact has the version of the source. That is the newest in the changelog or,
// while the changelog has unreleased changes, a later one with "-dev".
func TestVersionsAgree(t *testing.T) {
	source, newest := versionIn(t, "cmd/leasenode/version.go", `(?m)^const release = "(.*)"$`), newestVersion(t)
	if versionIn(t, "CHANGELOG.md", `(?m)^## \[(.*?)\]`) == "Unreleased" {
		require.Regexp(t, `^\d+\.\d+\.\d+-dev$`, source, "cmd/leasenode/version.go")
		require.NotEqual(t, newest+"-dev", source, "cmd/leasenode/version.go must name the next version")
	} else {
		require.Equal(t, newest, source, "cmd/leasenode/version.go")
	}
	for _, place := range []struct{ path, pattern, want string }{
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^version: (.*)$`, source},
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^appVersion: (.*)$`, source},
		{"deploy/kubernetes/manifests/leasenode.yaml", `(?m)^ *image: .*:(.*)$`, source},
		{"deploy/kubernetes/README.md", `(?m)^make image .*:(.*)$`, source},
		{"deploy/kubernetes/README.md", `(?m)^docker push .*:(.*)$`, source},
		{"clients/typescript/package.json", `"version": "(.*)"`, source},
		{"clients/typescript/package-lock.json", `"version": "(.*)"`, source},
		{"clients/python/pyproject.toml", `(?m)^version = "(.*)"$`, source},
		{"docs/getting-started/install.md", `dist/([^/]+)/`, source},
		// These link to a tag, which only a release has.
		{"clients/python/README.md", `/blob/v([^/]+)/`, newest},
		{"clients/typescript/README.md", `/blob/v([^/]+)/`, newest},
	} {
		if got := versionIn(t, place.path, place.pattern); got != place.want {
			t.Errorf("%s: %s matches version %s, want %s", place.path, place.pattern, got, place.want)
		}
	}
}
