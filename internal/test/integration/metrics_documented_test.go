package integration_test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/node"
)

// Every registered metric is in docs/reference/metrics.md, and every documented metric is registered.
func TestMetricsMatchDocumentation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := secureCluster(t, newAuthority(t), 3)
		registries := make([]*prometheus.Registry, 3)
		secure := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			secure(cfg, deps)
			registries[slices.IndexFunc(c.Peers, func(p node.Peer) bool { return p.ID == cfg.ID })] = deps.Registry
		}
		c.startAll()
		registered := map[string]bool{}
		for _, registry := range registries {
			for name := range registeredNames(registry) {
				registered[name] = true
			}
		}
		if len(registered) == 0 {
			t.Fatal("the nodes have no metrics")
		}
		documented := metricsIn(t, "reference/metrics.md")
		for _, name := range slices.Sorted(maps.Keys(registered)) {
			if !documented[name] {
				t.Errorf("%s is missing from docs/reference/metrics.md", name)
			}
		}
		documents, err := fs.Glob(os.DirFS("../../../docs"), "*/*.md")
		if err != nil || len(documents) == 0 {
			t.Fatalf("no documents found: %v", err)
		}
		ofHolder := regexp.MustCompile(`^leasenode_(holder|replica)_`) // package holdermetrics tests that list
		for _, path := range documents {
			for _, name := range slices.Sorted(maps.Keys(metricsIn(t, path))) {
				// A histogram's series have suffixes.
				base := regexp.MustCompile(`_(bucket|count|sum)$`).ReplaceAllString(name, "")
				isOther := name == "leasenode_guard" || name == "leasenode_check" // a table and a function of sqlguard
				isOther = isOther || name == "leasenode_alarms"                   // a tenant's table
				isOther = isOther || strings.HasPrefix(name, "leasenode_proxy_")  // see TestProxyMetricsMatchDocumentation
				isOther = isOther || (documented[name] && ofHolder.MatchString(name))
				if !registered[name] && !registered[base] && !isOther {
					t.Errorf("%s in docs/%s is not a registered metric", name, path)
				}
			}
		}
	})
}

// registeredNames returns the names of all registered metrics, including empty vectors.
func registeredNames(registry *prometheus.Registry) map[string]bool {
	descriptions := make(chan *prometheus.Desc)
	go func() {
		defer close(descriptions)
		registry.Describe(descriptions)
	}()
	names := map[string]bool{}
	name := regexp.MustCompile(`fqName: "(leasenode_[^"]*)"`)
	for d := range descriptions {
		if m := name.FindStringSubmatch(d.String()); m != nil {
			names[m[1]] = true
		}
	}
	return names
}

// metricsIn returns the names of metrics in a document.
func metricsIn(t *testing.T, document string) map[string]bool {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../../docs", document))
	require.NoError(t, err)
	names := map[string]bool{}
	for _, name := range regexp.MustCompile(`\bleasenode_[a-z_]+`).FindAllString(string(text), -1) {
		names[strings.TrimRight(name, "_")] = true
	}
	return names
}
