// Package rulestest tests the alerts in deploy/prometheus and the dashboard in deploy/grafana.
// It is a separate module to keep Prometheus and Grafana out of leasenode's dependencies.
//
// The alert test cases are in ../rules_test.yml, which promtool can also run.
package rulestest
