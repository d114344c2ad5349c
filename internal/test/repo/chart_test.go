package repo_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// TestTheChartIsOfTheNewestRelease holds that the Helm chart, and the manifests made from it,
// run the program of the same release.
func TestTheChartIsOfTheNewestRelease(t *testing.T) {
	found := func(path, pattern string) string {
		text, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			t.Fatal(err)
		}
		match := regexp.MustCompile(pattern).FindSubmatch(text)
		if match == nil {
			t.Fatalf("%s has nothing like %s", path, pattern)
		}
		return string(match[1])
	}
	newest := found("CHANGELOG.md", `(?m)^## \[(\d+\.\d+\.\d+)\]`)
	for _, place := range []struct{ path, pattern string }{
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^version: (.*)$`},
		{"deploy/kubernetes/chart/Chart.yaml", `(?m)^appVersion: (.*)$`},
		{"deploy/kubernetes/manifests/leasenode.yaml", `(?m)^ *image: .*:(.*)$`},
	} {
		if got := found(place.path, place.pattern); got != newest {
			t.Errorf("%s: %s is %s, and the newest release %s: correct Chart.yaml, and run make manifests", place.path, place.pattern, got, newest)
		}
	}
}
