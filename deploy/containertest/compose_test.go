package containertest_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// programs holds the binaries under test.
var programs proctest.Binaries

func TestMain(m *testing.M) {
	proctest.DefaultSignals()
	code := m.Run()
	_ = programs.Remove()
	os.Exit(code)
}

// service is the subset of a Compose service that the tests use.
type service struct {
	Environment map[string]string `yaml:"environment"`
	Volumes     []string          `yaml:"volumes"`
	Command     []string          `yaml:"command"`
}

// services merges the services of the given Compose files in order.
func services(t *testing.T, files ...string) map[string]service {
	t.Helper()
	all := map[string]service{}
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(root, "deploy/compose", file))
		require.NoError(t, err)
		var parsed struct {
			Services map[string]service `yaml:"services"`
		}
		if err := yaml.Unmarshal(text, &parsed); err != nil {
			t.Fatalf("parse %s: %v", file, err)
		}
		for name, s := range parsed.Services {
			merged := service{maps.Clone(all[name].Environment), slices.Concat(all[name].Volumes, s.Volumes), slices.Concat(all[name].Command, s.Command)}
			if merged.Environment == nil {
				merged.Environment = map[string]string{}
			}
			maps.Copy(merged.Environment, s.Environment)
			all[name] = merged
		}
	}
	return all
}

// The image listens on all interfaces, where a node without TLS starts only if it is told to.
func TestComposeAllowsUnauthenticatedOnlyWithoutTLS(t *testing.T) {
	plain, secure := services(t, "compose.yaml"), services(t, "compose.yaml", "tls.yaml")
	for _, node := range []string{"n1", "n2", "n3"} {
		assert.Equal(t, "true", plain[node].Environment["LEASENODE_ALLOW_UNAUTHENTICATED"], node)
		assert.Equal(t, "false", secure[node].Environment["LEASENODE_ALLOW_UNAUTHENTICATED"], node)
	}
}

// TestComposeTLS runs the demo's nodes and clients as processes, with the environment from the
// Compose files and the certificates from the README.
func TestComposeTLS(t *testing.T) {
	demo := tlsDemo{t: t, certs: t.TempDir(), services: services(t, "compose.yaml", "tls.yaml")}
	demo.issueCertificates()
	c := demo.startNodes()
	allNodes := strings.Join(c.Endpoints(), ",")
	firstNode := c.Endpoints()[0]

	require.NotContains(t, strings.Join(demo.services["init"].Command, " "), "--epoch-floor", "it runs again after a loss of the volumes")
	for range 2 { // it also runs at every "docker compose up"
		require.NoError(t, demo.runAs("init", allNodes, demo.services["init"].Command...))
	}
	for _, n := range c.Nodes {
		c.Eventually(n.ID+" is healthy", func(context.Context) bool {
			return demo.runAs(n.ID, n.APIAddr, "health", "--ready") == nil
		})
	}

	for _, name := range []string{"cli", "replica-1", "replica-3"} {
		assert.NoError(t, demo.runAs(name, allNodes, "status"), "status as %s", name)
	}
	assert.Error(t, demo.runAs("replica-1", firstNode, "list"), "a replica must not list all keys")
	assert.Error(t, demo.run(nil, "status", "--endpoints", firstNode), "a client needs a certificate")
}

// tlsDemo runs Compose services as local processes.
type tlsDemo struct {
	t        *testing.T
	certs    string // the directory that stands in for the volume at /certs
	services map[string]service
}

// run runs leasenode with only the variables in env.
func (d tlsDemo) run(env []string, args ...string) error {
	cmd := exec.CommandContext(d.t.Context(), programs.Leasenode(d.t), args...)
	cmd.Env = append([]string{}, env...) // nil would inherit the test's environment
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("leasenode %q: %w\n%s", args, err, out)
	}
	return nil
}

// runAs runs a client command with the environment, and so the certificate, of the named service.
func (d tlsDemo) runAs(name, endpoints string, args ...string) error {
	return d.run(d.environment(name, "LEASENODE_ENDPOINTS="+endpoints), args...)
}

// issueCertificates creates one CA for the API and one for peers. Each node gets a certificate from both.
func (d tlsDemo) issueCertificates() {
	cert := func(args ...string) {
		require.NoError(d.t, d.run(nil, append([]string{"cert", "--dir", d.certs}, args...)...))
	}
	forPeers := "--dir=" + filepath.Join(d.certs, "peer")
	cert("init")
	cert("init", forPeers)
	cert("client", "replica")
	cert("client", "admin")
	for _, node := range []string{"n1", "n2", "n3"} {
		cert("node", node, node, "127.0.0.1")
		cert("node", node, node, forPeers)
	}
}

// environment returns the variables of a service, with local paths in place of its mounts.
func (d tlsDemo) environment(name string, overrides ...string) []string {
	assert.Contains(d.t, d.services[name].Volumes, "certs:/certs:ro", "%s has no certificates", name)
	mounts := strings.NewReplacer("/certs", d.certs, "/etc/leasenode", filepath.Join(root, "deploy/compose"))
	env := overrides
	for variable, value := range d.services[name].Environment {
		overridden := slices.ContainsFunc(overrides, func(o string) bool { return strings.HasPrefix(o, variable+"=") })
		if !overridden {
			env = append(env, variable+"="+mounts.Replace(value))
		}
	}
	return env
}

// startNodes starts the services n1 to n3 on local ports.
func (d tlsDemo) startNodes() *clustertest.Cluster {
	c := clustertest.New(d.t, programs.Leasenode(d.t), 3)
	var dial []string
	for _, n := range c.Nodes {
		dial = append(dial, n.ID+"="+n.PeerAddr)
	}
	c.Command = func(node int) proccluster.Command {
		n := c.Nodes[node]
		env := d.environment(n.ID,
			"LEASENODE_PEER_LISTEN="+n.PeerAddr,
			"LEASENODE_API_LISTEN="+n.APIAddr,
			"LEASENODE_DIAL="+strings.Join(dial, ","),
			"LEASENODE_METRICS_ADDR=")
		args := []string{"serve", "--data-dir", n.DataDir}
		for _, variable := range env {
			args = append(args, asFlag(variable)) // the test cluster takes only flags
		}
		return proccluster.Command{Path: c.Binary, Args: args}
	}
	for node := range c.Nodes {
		c.Start(node)
	}
	return c
}

// asFlag turns "LEASENODE_API_ADDR=n1:7201" into "--api-addr=n1:7201".
func asFlag(variable string) string {
	name, value, _ := strings.Cut(strings.TrimPrefix(variable, "LEASENODE_"), "=")
	return "--" + strings.ToLower(strings.ReplaceAll(name, "_", "-")) + "=" + value
}
