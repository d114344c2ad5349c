package charttest

import (
	"flag"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"helm.sh/helm/v4/pkg/chart/v2/lint"
	"helm.sh/helm/v4/pkg/chart/v2/lint/support"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
)

// These tests render the chart without a cluster. render returns its files for a release name and values, and objects
// decodes them. Both opt out of authentication unless the values mention TLS. only[T] picks the one object of type T.
// secure() returns values with TLS, a policy, backups and monitoring.

var update = flag.Bool("update", false, "write the manifests again")

func TestChartPassesLint(t *testing.T) {
	for _, message := range lint.RunAll(chartDir, secure(), "default").Messages {
		if message.Severity > support.InfoSev {
			t.Error(message)
		}
	}
}

const generatedNotice = `.
# Generated from the Helm chart by "make manifests". Do not edit.
`

// TestManifestsAreCurrent compares the plain manifests with the rendered chart.
func TestManifestsAreCurrent(t *testing.T) {
	for file, m := range map[string]struct {
		head   string
		values values
		only   string // if set, the only template to render
	}{
		"leasenode.yaml": {head: "# A cluster of three nodes WITHOUT AUTHENTICATION"},
		"backup.yaml":    {head: "# Nightly backups for leasenode.yaml", values: values{"backup": values{"enabled": true}}, only: "backup.yaml"},
	} {
		files, err := render("leasenode", m.values)
		if err != nil {
			t.Fatal(err)
		}
		want := m.head + generatedNotice
		for _, name := range slices.Sorted(maps.Keys(files)) {
			text := strings.TrimSpace(files[name])
			if path.Ext(name) == ".yaml" && text != "" && (m.only == "" || path.Base(name) == m.only) {
				want += "---\n" + text + "\n"
			}
		}
		manifest := filepath.Join("../manifests", file)
		if *update {
			if err := os.WriteFile(manifest, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(manifest); err != nil || string(got) != want {
			t.Errorf("%s is out of date: run make manifests (%v)", manifest, err)
		}
	}
}

// everything sets each value that is empty by default.
var everything = values{
	"replicas": 5, "imagePullSecrets": []any{values{"name": "registry"}}, "priorityClassName": "high",
	"extraArgs": []any{"--snapshot-mib=128"}, "storage": values{"size": "20Gi", "className": "fast"},
	"antiAffinity": "preferred", "nodeSelector": values{"disk": "ssd"}, "podAnnotations": values{"a": "b"},
	"tolerations": []any{values{"key": "dedicated", "operator": "Exists"}},
	"networkPolicy": values{
		"clients": []any{values{"namespaceSelector": values{}}},
		"metrics": []any{values{"podSelector": values{"matchLabels": values{"app": "prometheus"}}}},
	},
	"backup":         values{"enabled": true, "schedule": "0 * * * *", "keep": 3, "storage": values{"size": "5Gi", "className": "slow"}},
	"serviceMonitor": values{"enabled": true, "labels": values{"release": "prometheus"}},
	"prometheusRule": values{"enabled": true, "labels": values{"release": "prometheus"}},
}

// TestValuesAreAllUsed checks that the values in everything reach the rendered objects.
func TestValuesAreAllUsed(t *testing.T) {
	all := objects(t, "orders", everything)
	set := only[*apps.StatefulSet](t, all)
	pod := set.Spec.Template.Spec
	usesSetValues := set.Name == "orders-leasenode" && *set.Spec.Replicas == 5 &&
		*set.Spec.VolumeClaimTemplates[0].Spec.StorageClassName == "fast"
	usesPodValues := len(pod.ImagePullSecrets) == 1 && set.Spec.Template.Annotations["a"] == "b" &&
		slices.Contains(pod.Containers[0].Args, "--snapshot-mib=128")
	usesSchedulingValues := pod.PriorityClassName == "high" && pod.NodeSelector["disk"] == "ssd" &&
		len(pod.Tolerations) == 1 &&
		len(pod.Affinity.PodAntiAffinity.PreferredDuringSchedulingIgnoredDuringExecution) == 1
	if !usesSetValues || !usesPodValues || !usesSchedulingValues {
		t.Errorf("StatefulSet ignores a value: %+v", set)
	}
	rules := only[*networking.NetworkPolicy](t, all).Spec.Ingress
	if len(rules) != 3 || len(rules[1].From) != 2 || len(rules[2].From) != 1 {
		t.Errorf("NetworkPolicy ignores a value: %+v", rules)
	}
	cronJob := only[*batch.CronJob](t, all).Spec
	if cronJob.Schedule != "0 * * * *" || len(cronJob.JobTemplate.Spec.Template.Spec.Tolerations) != 1 {
		t.Errorf("CronJob ignores a value: %+v", cronJob)
	}
	claim := only[*core.PersistentVolumeClaim](t, all).Spec
	if *claim.StorageClassName != "slow" || claim.Resources.Requests.Storage().String() != "5Gi" {
		t.Errorf("PersistentVolumeClaim ignores a value: %+v", claim)
	}
	if monitor := only[*monitoring.ServiceMonitor](t, all); monitor.Labels["release"] != "prometheus" {
		t.Errorf("ServiceMonitor ignores a value: %+v", monitor)
	}
	if rule := only[*monitoring.PrometheusRule](t, all); rule.Labels["release"] != "prometheus" || len(rule.Spec.Groups) == 0 {
		t.Errorf("PrometheusRule ignores a value: %+v", rule)
	}
}

// TestAlertsAreCurrent checks the chart's copy of the alert rules. Helm cannot read files outside
// the chart.
func TestAlertsAreCurrent(t *testing.T) {
	const own = chartDir + "/rules.yml"
	rules := read(t, "../../prometheus/rules.yml")
	if *update {
		if err := os.WriteFile(own, []byte(rules), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if read(t, own) != rules {
		t.Errorf("%s is out of date: run make manifests", own)
	}
}

// TestMonitorSelectsEveryPodOnce checks that the ServiceMonitor selects one Service per pod, which
// includes unready pods.
func TestMonitorSelectsEveryPodOnce(t *testing.T) {
	all := objects(t, "leasenode", everything)
	monitor := only[*monitoring.ServiceMonitor](t, all)
	selector := labels.SelectorFromSet(monitor.Spec.Selector.MatchLabels)
	isScrapedPort := func(p core.ServicePort) bool { return p.Name == monitor.Spec.Endpoints[0].Port }
	var found []*core.Service
	for _, object := range all {
		if s, ok := object.(*core.Service); ok && selector.Matches(labels.Set(s.Labels)) {
			found = append(found, s)
		}
	}
	if len(found) != 5 || !found[0].Spec.PublishNotReadyAddresses ||
		!slices.ContainsFunc(found[0].Spec.Ports, isScrapedPort) {
		t.Errorf("ServiceMonitor selects %+v, want five Services that include unready pods", found)
	}
}

// TestMonitorTLS checks that Prometheus uses TLS if the pods do, with its own certificate.
func TestMonitorTLS(t *testing.T) {
	const secret = "leasenode-metrics-tls"
	endpoint := only[*monitoring.ServiceMonitor](t, objects(t, "leasenode", secure())).Spec.Endpoints[0]
	usesHTTPS := endpoint.Scheme != nil && *endpoint.Scheme == "https"
	tls := endpoint.TLSConfig
	if !usesHTTPS || tls.CA.Secret.Name != secret || tls.Cert.Secret.Name != secret || tls.KeySecret.Name != secret {
		t.Errorf("endpoint = %+v, want HTTPS with the metrics certificate", endpoint)
	}
	if endpoint := only[*monitoring.ServiceMonitor](t, objects(t, "leasenode", everything)).Spec.Endpoints[0]; endpoint.Scheme != nil {
		t.Errorf("without TLS: %+v", endpoint)
	}
}

// A node refuses to serve the network without TLS, unless the chart passes on the user's choice.
func TestNodesAllowUnauthenticatedOnlyIfTheValuesDo(t *testing.T) {
	allow := core.EnvVar{Name: "LEASENODE_ALLOW_UNAUTHENTICATED", Value: "true"}
	for name, c := range map[string]struct {
		values values
		want   bool
	}{
		"without TLS": {values{"allowUnauthenticated": true}, true},
		"migrating":   {values{"allowUnauthenticated": true, "tls": values{"enabled": true, "migrating": true}}, true},
		"with TLS":    {secure(), false},
	} {
		env := only[*apps.StatefulSet](t, objects(t, "leasenode", c.values)).Spec.Template.Spec.Containers[0].Env
		if slices.Contains(env, allow) != c.want {
			t.Errorf("%s: %v", name, env)
		}
	}
}

// TestInvalidValuesAreRejected checks that mistakes fail before anything is installed.
func TestInvalidValuesAreRejected(t *testing.T) {
	for name, v := range map[string]values{
		"no choice of authentication":    {"tls": values{}},
		"a migration without opting out": {"tls": values{"enabled": true, "migrating": true}},
		"a policy without TLS":           {"policy": secure()["policy"]},
		"service accounts without TLS":   {"serviceAccountLogin": values{"enabled": true}},
		"an issuer without TLS":          {"allowUnauthenticated": true, "tls": values{"issuerRef": values{"name": "ca"}}},
		"two kinds of restore":           {"backup": values{"restore": "a.backup", "restoreEmpty": "0a"}},
		"an even number of nodes":        {"replicas": 2},
		"an unknown value":               {"replica": 5},
		"a number as a tag":              {"image": values{"tag": 0.1}},
		"an unknown TLS value":           {"tls": values{"secret": "s"}},
	} {
		if _, err := render("leasenode", v); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// TestNamesFit checks that a long release name is cut to 45 characters, which leaves room for suffixes within the 63
// that Kubernetes allows in a label.
func TestNamesFit(t *testing.T) {
	set := only[*apps.StatefulSet](t, objects(t, strings.Repeat("long.", 10)+"x", values{}))
	if len(set.Name) > 45 || strings.Contains(set.Name, ".") {
		t.Errorf("name %q leaves no space for suffixes", set.Name)
	}
}

// TestPodsAreRestricted checks the restricted Pod Security Standard, and that there is no CPU
// limit.
func TestPodsAreRestricted(t *testing.T) {
	template := only[*apps.StatefulSet](t, objects(t, "leasenode", values{})).Spec.Template
	checkRestricted(t, template)
	all := objects(t, "leasenode", secure())
	checkRestricted(t, only[*batch.Job](t, all).Spec.Template)
	checkRestricted(t, only[*batch.CronJob](t, all).Spec.JobTemplate.Spec.Template)
	container := template.Spec.Containers[0]
	if _, limited := container.Resources.Limits[core.ResourceCPU]; limited {
		t.Error("there is a CPU limit")
	}
}

func checkRestricted(t *testing.T, pod core.PodTemplateSpec) {
	t.Helper()
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	if err != nil {
		t.Fatal(err)
	}
	restricted := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}
	for _, result := range evaluator.EvaluatePod(restricted, &pod.ObjectMeta, &pod.Spec) {
		if !result.Allowed {
			t.Errorf("%s: %s", result.ForbiddenReason, result.ForbiddenDetail)
		}
	}
	if !*pod.Spec.Containers[0].SecurityContext.ReadOnlyRootFilesystem {
		t.Error("the root file system is writable")
	}
}
