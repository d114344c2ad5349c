//lint:file-ignore SA1019 The dashboard uses the classic schema, which older Grafana versions need.

package rulestest_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/grafana/grafana-foundation-sdk/go/cog/plugins"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
	"github.com/grafana/grafana-foundation-sdk/go/prometheus"
	"github.com/prometheus/prometheus/promql/parser"
)

func TestDashboardsAreValid(t *testing.T) {
	plugins.RegisterDefaultPlugins()
	for _, file := range []string{"leasenode.json", "leasenode-service.json"} {
		t.Run(file, func(t *testing.T) { checkDashboard(t, "../../grafana/"+file) })
	}
}

// checkDashboard validates a dashboard against Grafana's schema, and parses its queries.
func checkDashboard(t *testing.T, path string) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// The strict decoder only validates. On success, it returns an empty list instead of nil.
	if err := new(dashboard.Dashboard).UnmarshalJSONStrict(text); err != nil && err.Error() != "" {
		t.Fatal(err)
	}
	var board dashboard.Dashboard
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$cluster", "main", "$__rate_interval", "1m")
	queries := 0
	promQL := parser.NewParser(parser.Options{})
	for _, panel := range board.Panels {
		if panel.Panel == nil {
			continue // a row
		}
		if panel.Panel.Description == nil {
			t.Errorf("the panel %q has no description", *panel.Panel.Title)
		}
		for _, target := range panel.Panel.Targets {
			query, ok := target.(*prometheus.Dataquery)
			if !ok {
				t.Errorf("panel %q has a query of type %T, want Prometheus", *panel.Panel.Title, target)
				continue
			}
			queries++
			if _, err := promQL.ParseExpr(variables.Replace(query.Expr)); err != nil {
				t.Errorf("the panel %q: %v", *panel.Panel.Title, err)
			}
		}
	}
	if queries == 0 {
		t.Error("the dashboard has no queries")
	}
}
