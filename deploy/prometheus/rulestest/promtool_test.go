package rulestest_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/rules"
	"go.yaml.in/yaml/v3"
)

// testFile is the subset of promtool's unit test format that our tests use.
type testFile struct {
	RuleFiles []string       `yaml:"rule_files"`
	Interval  model.Duration `yaml:"evaluation_interval"`
	Tests     []ruleTest     `yaml:"tests"`
}

type ruleTest struct {
	Name     string         `yaml:"name"`
	Interval model.Duration `yaml:"interval"`
	Series   []struct {
		Series string `yaml:"series"`
		Values string `yaml:"values"`
	} `yaml:"input_series"`
	Checks []alertCheck `yaml:"alert_rule_test"`
}

// alertCheck is the expected state of an alert at a given time.
type alertCheck struct {
	At     model.Duration  `yaml:"eval_time"`
	Alert  string          `yaml:"alertname"`
	Firing []expectedAlert `yaml:"exp_alerts"`
}

type expectedAlert struct {
	Labels      map[string]string `yaml:"exp_labels"`
	Annotations map[string]string `yaml:"exp_annotations"`
}

func readTests(t *testing.T, path string) testFile {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var file testFile
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(&file); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return file
}

// run evaluates the rules of a file at each interval on the test's series.
func (r ruleTest) run(t *testing.T, path string, interval time.Duration) {
	load := fmt.Sprintf("load %v\n", r.Interval)
	for _, s := range r.Series {
		load += "  " + s.Series + " " + s.Values + "\n"
	}
	data, err := promqltest.NewLazyLoader(load, promqltest.LazyLoaderOpts{EnableAtModifier: true, EnableNegativeOffset: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := data.Close(); err != nil {
			t.Error(err)
		}
	}()
	data.SubqueryInterval = interval
	groups := loadRules(t, path, interval, data)
	last := slices.MaxFunc(r.Checks, func(a, b alertCheck) int { return int(a.At - b.At) }).At
	for at := time.Duration(0); at <= time.Duration(last); at += interval {
		now := time.Unix(0, 0).UTC().Add(at)
		data.WithSamplesTill(now, func(err error) {
			if err != nil {
				t.Fatal(err)
			}
			for _, group := range groups {
				group.Eval(data.Context(), now)
			}
		})
		for _, check := range r.Checks {
			if time.Duration(check.At) == at {
				check.compare(t, alertsOf(t, groups, check.Alert))
			}
		}
	}
}

func loadRules(t *testing.T, path string, interval time.Duration, data *promqltest.LazyLoader) []*rules.Group {
	t.Helper()
	manager := rules.NewManager(&rules.ManagerOptions{
		QueryFunc: rules.EngineQueryFunc(data.QueryEngine(), data.Storage()), AppendableV2: data.Storage(),
		Context: t.Context(), NotifyFunc: func(context.Context, string, ...*rules.Alert) {}, Logger: promslog.NewNopLogger(),
	})
	groups, errs := manager.LoadGroups(interval, labels.EmptyLabels(), "", nil, false, path)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	return slices.Collect(maps.Values(groups))
}

// alertsOf returns the firing alerts with that name, as sorted lines.
func alertsOf(t *testing.T, groups []*rules.Group, name string) []string {
	t.Helper()
	known, firing := false, []string{}
	for _, group := range groups {
		for _, rule := range group.AlertingRules() {
			if rule.Name() != name {
				continue
			}
			known = true
			if err := rule.LastError(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			for _, alert := range rule.ActiveAlerts() {
				if alert.State == rules.StateFiring {
					firing = append(firing, alert.Labels.String()+" "+alert.Annotations.String())
				}
			}
		}
	}
	if !known {
		t.Errorf("there is no alert %s", name)
	}
	slices.Sort(firing)
	return firing
}

func (c alertCheck) compare(t *testing.T, firing []string) {
	t.Helper()
	want := []string{}
	for _, alert := range c.Firing {
		all := maps.Clone(alert.Labels)
		all[labels.AlertName] = c.Alert
		want = append(want, labels.FromMap(all).String()+" "+labels.FromMap(alert.Annotations).String())
	}
	slices.Sort(want)
	if !slices.Equal(firing, want) {
		t.Errorf("%s after %v fires\n%s\nwant\n%s", c.Alert, c.At, strings.Join(firing, "\n"), strings.Join(want, "\n"))
	}
}
