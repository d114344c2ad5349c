package charttest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
)

const configDir = "/etc/leasenode"

// files maps names to contents.
type files map[string]string

func (f files) write(t *testing.T, dir string) string {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o700))
	for name, text := range f {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// authority is the directory of a CA.
type authority string

func newAuthority(t *testing.T) authority {
	t.Helper()
	dir := t.TempDir()
	mustRun(t, nil, "cert", "init", "--dir", dir)
	return authority(dir)
}

// sign returns a "node" or "client" certificate as the files of a secret.
func (a authority) sign(t *testing.T, kind string, names ...string) files {
	t.Helper()
	mustRun(t, nil, append([]string{"cert", "--dir", string(a), kind}, names...)...)
	pem := func(name string) string { return read(t, filepath.Join(string(a), name+".pem")) }
	return files{"ca.crt": pem("ca"), "tls.crt": pem(names[0]), "tls.key": pem(names[0] + "-key")}
}

// issue stands in for cert-manager, with one CA per issuer. It returns the secrets by name.
func issue(t *testing.T, all []runtime.Object) map[string]files {
	t.Helper()
	secrets, issuers := map[string]files{}, map[string]authority{}
	for _, object := range all {
		u, ok := object.(*unstructured.Unstructured)
		if !ok || u.GetKind() != "Certificate" {
			continue
		}
		var c struct {
			Spec struct {
				SecretName  string            `json:"secretName"`
				CommonName  string            `json:"commonName"`
				DNSNames    []string          `json:"dnsNames"`
				IPAddresses []string          `json:"ipAddresses"`
				IssuerRef   map[string]string `json:"issuerRef"`
			} `json:"spec"`
		}
		check(t, runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &c))
		issuer := c.Spec.IssuerRef["name"]
		if issuers[issuer] == "" {
			issuers[issuer] = newAuthority(t)
		}
		kind, names := "node", slices.Concat(c.Spec.DNSNames, c.Spec.IPAddresses, c.Spec.DNSNames) // "cert node" needs at least two
		if len(names) == 0 {
			kind, names = "client", []string{c.Spec.CommonName}
		}
		secrets[c.Spec.SecretName] = issuers[issuer].sign(t, kind, names...)
	}
	return secrets
}

func (m *machine) mountNode(t *testing.T) string {
	t.Helper()
	return m.mount(t, only[*apps.StatefulSet](t, m.objects).Spec.Template.Spec)
}

// mount returns a directory with what the pod sees in configDir.
func (m *machine) mount(t *testing.T, pod core.PodSpec) string {
	t.Helper()
	dir, volumes := t.TempDir(), map[string]files{}
	for _, v := range pod.Volumes {
		switch {
		case v.Secret != nil:
			volumes[v.Name] = m.secrets[v.Secret.SecretName]
		case v.ConfigMap != nil && v.ConfigMap.Name == only[*core.ConfigMap](t, m.objects).Name:
			volumes[v.Name] = files{}
			for name, text := range only[*core.ConfigMap](t, m.objects).Data {
				volumes[v.Name][name] = strings.ReplaceAll(text, configDir, dir)
			}
		case v.Projected != nil:
			token := v.Projected.Sources[0].ServiceAccountToken
			volumes[v.Name] = files{"ca.crt": m.api.secret["ca.crt"], token.Path: m.api.token(t, pod.ServiceAccountName, token.Audience)}
		}
	}
	for _, mount := range pod.Containers[0].VolumeMounts {
		if sub, ok := strings.CutPrefix(mount.MountPath, configDir); ok {
			volumes[mount.Name].write(t, dir+sub)
		}
	}
	return dir
}
