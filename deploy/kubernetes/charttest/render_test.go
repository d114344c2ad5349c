// Package charttest tests the Helm chart and the manifests generated from it.
// It is a separate module so that leasenode does not depend on Helm or Kubernetes.
package charttest

import (
	"bufio"
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	rbac "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/yaml"
)

const chartDir = "../chart"

type values = map[string]any

func secure() values {
	on := func() values { return values{"enabled": true} }
	return values{"tls": on(), "backup": on(), "serviceMonitor": on(), "policy": values{"rules": []any{
		values{"identities": []any{"system:serviceaccount:default:orders"}, "permissions": []any{"hold"}, "keys": []any{"orders/*"}},
	}}}
}

// render renders the chart with v and returns its files. If v does not mention TLS, it opts out of
// authentication.
func render(release string, v values) (map[string]string, error) {
	chart, err := loader.LoadDir(chartDir)
	if err != nil {
		return nil, err
	}
	if v["tls"] == nil {
		given := v
		v = values{"allowUnauthenticated": true}
		maps.Copy(v, given)
	}
	options := common.ReleaseOptions{Name: release, Namespace: "default", Revision: 1, IsInstall: true}
	all, err := util.ToRenderValues(chart, v, options, common.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	return engine.Render(chart, all)
}

// objects renders the chart and decodes it strictly: unknown and duplicate fields are errors.
func objects(t *testing.T, release string, v values) []runtime.Object {
	t.Helper()
	files, err := render(release, v)
	if err != nil {
		t.Fatal(err)
	}
	decoder := strictDecoder(t)
	var all []runtime.Object
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if path.Ext(name) != ".yaml" {
			continue
		}
		for _, document := range documents(t, files[name]) {
			var into runtime.Object // nil for types in the scheme
			if strings.Contains(document, "apiVersion: cert-manager.io/") {
				into = &unstructured.Unstructured{}
			}
			object, _, err := decoder.Decode([]byte(document), nil, into)
			if err != nil {
				t.Fatalf("%s: %v\n%s", name, err, document)
			}
			all = append(all, object)
		}
	}
	return all
}

func strictDecoder(t *testing.T) runtime.Decoder {
	t.Helper()
	scheme := runtime.NewScheme()
	if err := errors.Join(apps.AddToScheme(scheme), batch.AddToScheme(scheme), core.AddToScheme(scheme), networking.AddToScheme(scheme), policy.AddToScheme(scheme), rbac.AddToScheme(scheme), monitoring.AddToScheme(scheme)); err != nil {
		t.Fatal(err)
	}
	return serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
}

// documents returns the documents of a file that are not empty.
func documents(t *testing.T, file string) []string {
	t.Helper()
	var all []string
	for reader := yaml.NewYAMLReader(bufio.NewReader(strings.NewReader(file))); ; {
		document, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return all
		}
		if err != nil {
			t.Fatal(err)
		}
		if strings.TrimSpace(string(document)) != "" {
			all = append(all, string(document))
		}
	}
}

// only returns the one object of type T.
func only[T runtime.Object](t *testing.T, all []runtime.Object) T {
	t.Helper()
	var found []T
	for _, object := range all {
		if o, ok := object.(T); ok {
			found = append(found, o)
		}
	}
	if len(found) != 1 {
		t.Fatalf("got %d objects of type %T, want 1", len(found), *new(T))
	}
	return found[0]
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
