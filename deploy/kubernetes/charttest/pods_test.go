package charttest

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/leasenode/leasenode/internal/test/porttest"
)

// TestPodsBootstrap runs the chart's pods as processes. They must be live immediately and ready
// only after init, and a command in a pod must reach its node.
func TestPodsBootstrap(t *testing.T) {
	for name, v := range map[string]values{
		"without TLS":    {},
		"migrating":      {"allowUnauthenticated": true, "tls": values{"enabled": true, "migrating": true}},
		"with an issuer": {"tls": values{"enabled": true, "issuerRef": values{"name": "ca", "kind": "ClusterIssuer"}}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, v)
			live, ready := m.container.LivenessProbe.HTTPGet.Path, m.container.ReadinessProbe.HTTPGet.Path
			pods := []*process{m.start(t, 0), m.start(t, 1), m.start(t, 2)}
			for _, p := range pods {
				p.await(t, m.container.StartupProbe.HTTPGet.Path)
				p.await(t, live)
				if code := p.get(ready); code != http.StatusServiceUnavailable {
					t.Errorf("without a cluster, %s is answered with %d", ready, code)
				}
			}
			m.exec(t, 0, "init", "--timeout", "2m")
			for _, p := range pods {
				p.await(t, ready)
			}
			m.exec(t, 0, "status")
		})
	}
}

// TestAPodJoins scales up the StatefulSet and adds the new member.
func TestAPodJoins(t *testing.T) {
	m := newMachine(t, values{"replicas": 1})
	m.startSingle(t)
	m.change(t, values{"replicas": 3, "join": true})
	joined := m.start(t, 1)
	joined.await(t, m.container.LivenessProbe.HTTPGet.Path)
	m.exec(t, 0, "member", "add", "leasenode-1", "--timeout=30s")
	joined.await(t, m.container.ReadinessProbe.HTTPGet.Path)
}

// machine runs a StatefulSet's pods on loopback, with distinct ports instead of addresses.
type machine struct {
	name      string
	container core.Container
	addrs     map[string][]string // of each pod, by port
	objects   []runtime.Object
	secrets   map[string]files // by name
	api       *apiServer       // nil unless pods need a service-account token
}

const pods = 3

func newMachine(t *testing.T, v values) *machine {
	t.Helper()
	m := &machine{addrs: map[string][]string{}}
	m.change(t, v)
	for _, port := range m.container.Ports {
		m.addrs[port.Name] = porttest.Addrs(t, pods)
	}
	return m
}

// change applies v to pods that start from now on.
func (m *machine) change(t *testing.T, v values) {
	t.Helper()
	all := objects(t, "leasenode", v)
	set := only[*apps.StatefulSet](t, all)
	m.name, m.container = set.Name, set.Spec.Template.Spec.Containers[0]
	m.objects, m.secrets = all, issue(t, all)
}

// start starts a pod, emulating the kubelet and cluster DNS.
func (m *machine) start(t *testing.T, ordinal int) *process {
	t.Helper()
	replace := []string{"/var/lib/leasenode", t.TempDir(), configDir, m.mountNode(t)}
	for _, port := range m.container.Ports {
		replace = append(replace, fmt.Sprintf("=:%d", port.ContainerPort), "="+m.addrs[port.Name][ordinal])
	}
	var dial, resolve []string
	for i, addr := range m.addrs["peer"] {
		pod := fmt.Sprintf("%s-%d", m.name, i)
		dial = append(dial, pod+"="+addr)
		resolve = append(resolve, pod+"."+m.name+"-peers.default.svc.cluster.local:7101", addr)
	}
	env := m.environment(t, ordinal)
	args := []string{}
	for _, arg := range m.container.Args {
		arg = strings.NewReplacer(replace...).Replace(expand(arg, env))
		if strings.HasPrefix(arg, "--join=") { // these are dialed as they are
			arg = strings.NewReplacer(resolve...).Replace(arg)
		}
		args = append(args, arg)
	}
	probe := m.container.ReadinessProbe.HTTPGet
	url := "http://"
	if probe.Scheme == core.URISchemeHTTPS {
		url = "https://"
	}
	args = append(args, "--dial="+strings.Join(dial, ","), "--api-addr="+m.addrs["api"][ordinal])
	return start(t, url+m.addrs[probe.Port.String()][ordinal], args, env)
}

// startSingle starts and initializes a cluster of one pod, and waits until it is ready.
func (m *machine) startSingle(t *testing.T) {
	t.Helper()
	pod := m.start(t, 0)
	m.exec(t, 0, "init", "--timeout", "2m")
	pod.await(t, m.container.ReadinessProbe.HTTPGet.Path)
}

// exec runs a command of leasenode in a pod.
func (m *machine) exec(t *testing.T, ordinal int, args ...string) {
	t.Helper()
	mustRun(t, append(m.environment(t, ordinal), "LEASENODE_ENDPOINTS="+m.addrs["api"][ordinal]), args...)
}

// environment resolves a pod's variables as the kubelet does.
func (m *machine) environment(t *testing.T, ordinal int) []string {
	t.Helper()
	fields := map[string]string{"metadata.name": fmt.Sprintf("%s-%d", m.name, ordinal), "metadata.namespace": "default"}
	var env []string
	config := m.mountNode(t)
	for _, v := range m.container.Env {
		value := strings.ReplaceAll(expand(v.Value, env), configDir, config)
		if v.ValueFrom != nil {
			value = fields[v.ValueFrom.FieldRef.FieldPath]
		}
		if value == "" {
			t.Fatalf("the variable %s has no value", v.Name)
		}
		env = append(env, v.Name+"="+value)
	}
	return env
}

// expand replaces $(NAME) by the value that NAME has in env.
func expand(text string, env []string) string {
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		text = strings.ReplaceAll(text, "$("+name+")", value)
	}
	return text
}
