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

// TestComposeTLS runs the demo's nodes and clients as processes, with the environment from the
// Compose files and the certificates from the README.
func TestComposeTLS(t *testing.T) {
	dir := t.TempDir()
	leasenode := func(env []string, args ...string) error {
		cmd := exec.CommandContext(t.Context(), programs.Leasenode(t), args...)
		cmd.Env = append([]string{}, env...)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("leasenode %q: %w\n%s", args, err, out)
		}
		return nil
	}
	peer := "--dir=" + filepath.Join(dir, "peer")
	commands := [][]string{{"init"}, {"init", peer}, {"client", "replica"}, {"client", "admin"}}
	for _, node := range []string{"n1", "n2", "n3"} {
		commands = append(commands, []string{"node", node, node, "127.0.0.1"}, []string{"node", node, node, peer})
	}
	for _, args := range commands {
		require.NoError(t, leasenode(nil, append([]string{"cert", "--dir", dir}, args...)...))
	}
	all := services(t, "compose.yaml", "tls.yaml")
	mounts := strings.NewReplacer("/certs", dir, "/etc/leasenode", filepath.Join(root, "deploy/compose"))
	environment := func(name string, more ...string) []string {
		if !slices.Contains(all[name].Volumes, "certs:/certs:ro") {
			t.Errorf("%s has no certificates", name)
		}
		env := more
		for variable, value := range all[name].Environment {
			if !slices.ContainsFunc(more, func(m string) bool { return strings.HasPrefix(m, variable+"=") }) {
				env = append(env, variable+"="+mounts.Replace(value))
			}
		}
		return env
	}
	c := clustertest.New(t, programs.Leasenode(t), 3)
	var dial []string
	for _, n := range c.Nodes {
		dial = append(dial, n.ID+"="+n.PeerAddr)
	}
	c.Command = func(node int) proccluster.Command {
		n := c.Nodes[node]
		args := []string{"serve", "--data-dir", n.DataDir}
		for _, variable := range environment(n.ID, "LEASENODE_PEER_LISTEN="+n.PeerAddr, "LEASENODE_API_LISTEN="+n.APIAddr, "LEASENODE_DIAL="+strings.Join(dial, ","), "LEASENODE_METRICS_ADDR=") {
			name, value, _ := strings.Cut(strings.TrimPrefix(variable, "LEASENODE_"), "=")
			args = append(args, "--"+strings.ToLower(strings.ReplaceAll(name, "_", "-"))+"="+value) // the test cluster takes only flags
		}
		return proccluster.Command{Path: c.Binary, Args: args}
	}
	for node := range c.Nodes {
		c.Start(node)
	}
	require.NoError(t, leasenode(environment("init", "LEASENODE_ENDPOINTS="+strings.Join(c.Endpoints(), ",")), all["init"].Command...))
	for _, n := range c.Nodes {
		var err error
		c.Eventually(n.ID+" is healthy", func(context.Context) bool {
			err = leasenode(environment(n.ID, "LEASENODE_ENDPOINTS="+n.APIAddr), "health", "--ready")
			return err == nil
		})
	}
	for _, name := range []string{"cli", "replica-1", "replica-3"} {
		if err := leasenode(environment(name, "LEASENODE_ENDPOINTS="+strings.Join(c.Endpoints(), ",")), "status"); err != nil {
			t.Errorf("status as %s: %v", name, err)
		}
	}
	replica := environment("replica-1", "LEASENODE_ENDPOINTS="+c.Endpoints()[0])
	if err := leasenode(replica, "list"); err == nil {
		t.Error("a replica can list all keys")
	}
	if err := leasenode(nil, "status", "--endpoints", c.Endpoints()[0]); err == nil {
		t.Error("a client without a certificate is served")
	}
}
