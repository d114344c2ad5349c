package rulestest_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
)

const dir = ".."

func TestRules(t *testing.T) {
	file := readTests(t, filepath.Join(dir, "rules_test.yml"))
	for _, test := range file.Tests {
		t.Run(test.Name, func(t *testing.T) {
			for _, rules := range file.RuleFiles {
				test.run(t, filepath.Join(dir, rules), time.Duration(file.Interval))
			}
		})
	}
}

// TestAlertsAreAllTested checks that each alert fires in one unit test at least, and is silent
// in another, or at another time.
func TestAlertsAreAllTested(t *testing.T) {
	groups, errs := rulefmt.ParseFile(filepath.Join(dir, "rules.yml"), false, model.UTF8Validation, parser.NewParser(parser.Options{}), promslog.NewNopLogger())
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	fires, silent := map[string]bool{}, map[string]bool{}
	for _, test := range readTests(t, filepath.Join(dir, "rules_test.yml")).Tests {
		for _, check := range test.Checks {
			fires[check.Alert] = fires[check.Alert] || len(check.Firing) > 0
			silent[check.Alert] = silent[check.Alert] || len(check.Firing) == 0
		}
	}
	for _, group := range groups.Groups {
		for _, rule := range group.Rules {
			if !fires[rule.Alert] || !silent[rule.Alert] {
				t.Errorf("%s: fires in a unit test: %t; is silent in one: %t", rule.Alert, fires[rule.Alert], silent[rule.Alert])
			}
			if severity := rule.Labels["severity"]; severity != "critical" && severity != "warning" {
				t.Errorf("%s has the severity %q", rule.Alert, severity)
			}
		}
	}
}
