package repo_test

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	return string(text)
}

// metricsIn returns the leasenode metrics in text, without histogram suffixes.
func metricsIn(text string) map[string]bool {
	names := map[string]bool{}
	for _, name := range regexp.MustCompile(`\bleasenode_[a-z_]+`).FindAllString(text, -1) {
		names[regexp.MustCompile(`_(bucket|count|sum)$`).ReplaceAllString(name, "")] = true
	}
	return names
}

// No alert or panel may use a renamed metric. An integration test compares the reference with running nodes.
func TestAlertsAndDashboardUseDocumentedMetrics(t *testing.T) {
	documented := metricsIn(read(t, "docs/reference/metrics.md"))
	for _, path := range []string{
		"deploy/prometheus/rules.yml", "deploy/prometheus/rules_test.yml",
		"deploy/grafana/leasenode.json", "deploy/grafana/leasenode-service.json",
	} {
		named := slices.Sorted(maps.Keys(metricsIn(read(t, path))))
		if len(named) == 0 {
			t.Errorf("%s names no metrics", path)
		}
		for _, name := range named {
			if !documented[name] {
				t.Errorf("%s names %s, which is not documented", path, name)
			}
		}
	}
}

// Each alert links to its section of docs/operations/alerts.md, and each section has an alert.
func TestAlertsHaveRunbooks(t *testing.T) {
	const page = "docs/operations/alerts.md"
	text := read(t, page)
	sections := map[string]bool{}
	for _, heading := range regexp.MustCompile(`(?m)^### (Leasenode\w+)$`).FindAllStringSubmatch(text, -1) {
		sections[heading[1]] = true
	}
	rules := strings.Split(read(t, "deploy/prometheus/rules.yml"), "- alert: ")[1:]
	if len(rules) == 0 {
		t.Fatal("there are no alerts")
	}
	for _, rule := range rules {
		name, _, _ := strings.Cut(rule, "\n")
		link := "https://github.com/leasenode/leasenode/blob/main/" + page + "#" + strings.ToLower(name)
		if !strings.Contains(rule, "runbook_url: "+link+"\n") {
			t.Errorf("%s does not link to %s", name, link)
		}
		if !sections[name] {
			t.Errorf("%s has no section in %s", name, page)
		}
		delete(sections, name)
	}
	for name := range sections {
		t.Errorf("%s has a section %s, and there is no such alert", page, name)
	}
}
