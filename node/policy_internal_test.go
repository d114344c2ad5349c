package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/issuertest"
)

// A half-written policy file can be valid, and permit more than the whole file. Here the last line limits the client to
// the owner name "a". So a node applies a file only once two polls in a row have read the same text. Each step writes
// the file, polls it, and checks whether the owner name "b" is allowed.
func TestPolicyReloadFailsClosed(t *testing.T) {
	const (
		anyOwner = "rules:\n- identities: [a]\n  permissions: [hold]\n  keys: [k]\n"
		oneOwner = anyOwner + "  owner: a\n"
		removed  = ""
	)
	cfg := Config{DataDir: t.TempDir(), Policy: filepath.Join(t.TempDir(), "policy.yaml")}
	n := &Node{cfg: cfg, deps: SystemDeps(hclog.NewNullLogger())}
	require.NoError(t, n.openIssuers(t.Context()))
	defer n.issuers.Close()
	write := func(text string) {
		err := os.RemoveAll(n.cfg.Policy)
		if text != removed {
			err = os.WriteFile(n.cfg.Policy, []byte(text), 0o600)
		}
		require.NoError(t, err)
	}
	write(oneOwner)
	control, err := n.openPolicy()
	require.NoError(t, err)
	for _, step := range []struct {
		name, text string
		polls      int
		failed     float64 // the metric: 1 while the file is unusable
		granted    bool    // whether the owner "b" is allowed
	}{
		{name: "half written", text: anyOwner, polls: 1, failed: 0},
		{name: "invalid", text: anyOwner + "  owner:", polls: 3, failed: 1},
		{name: "reverted", text: oneOwner, polls: 2, failed: 0},
		{name: "removed", text: removed, polls: 1, failed: 1},
		{name: "restored", text: oneOwner, polls: 1, failed: 0},
		{name: "changed", text: anyOwner, polls: 2, failed: 0, granted: true},
	} {
		write(step.text)
		for range step.polls {
			n.policy.poll()
		}
		holdAsB := access.Requirement{Permission: access.Hold, Key: "k", Owner: "b"}
		err := control.Policy().Check(access.Credentials{Certificate: "a"}, holdAsB)
		assert.Equal(t, step.failed, reloadFailed(t, n), "%s: reload failure metric", step.name)
		assert.Equal(t, step.granted, err == nil, "%s: Check(owner b) = %v", step.name, err)
	}
}

func reloadFailed(t *testing.T, n *Node) float64 {
	t.Helper()
	families, err := n.deps.Registry.Gather()
	for _, f := range families {
		if f.GetName() == "leasenode_config_reload_failed" {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatal("the metric is missing:", err)
	return 0
}

// A policy with an unusable file of an issuer neither starts a node nor replaces its policy, until the file is repaired.
func TestPolicyNeedsTheFilesOfItsIssuers(t *testing.T) {
	const rules, missing = "rules: [{identities: [a], permissions: [admin]}]\n", "missing"
	dir := t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	ca, err := os.ReadFile(filepath.Join(dir, certs.CAFile))
	require.NoError(t, err)
	issuer := issuertest.Start(t)
	issuer.Fails.Store(true) // which stops neither

	for name, tt := range map[string]struct{ setting, bad, good string }{
		"missing keys":    {"jwks_file", missing, `{"keys": []}`},
		"truncated keys":  {"jwks_file", `{"keys": [`, `{"keys": []}`},
		"missing CA":      {"ca_file", missing, string(ca)},
		"truncated CA":    {"ca_file", string(ca) + string(ca[:200]), string(ca)},
		"missing token":   {"token_file", missing, "token\n"},
		"blank token":     {"token_file", "\n", "token\n"},
		"token with text": {"token_file", "# the token\ntoken\n", "token\n"},
	} {
		t.Run(name, func(t *testing.T) {
			file, policy := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "policy.yaml")
			write := func(path, text string) { require.NoError(t, os.WriteFile(path, []byte(text), 0o600)) }
			start := func() (*Node, error) {
				n := &Node{cfg: Config{DataDir: t.TempDir(), Policy: policy}, deps: SystemDeps(hclog.NewNullLogger())}
				require.NoError(t, n.openIssuers(t.Context()))
				t.Cleanup(n.issuers.Close)
				_, err := n.openPolicy()
				return n, err
			}
			write(policy, rules)
			running, err := start()
			require.NoError(t, err)

			write(policy, fmt.Sprintf("%sissuers: [{issuer: %q, audience: a, %s: %q}]\n", rules, issuer.URL, tt.setting, file))
			if tt.bad != missing {
				write(file, tt.bad)
			}
			_, err = start()
			assert.ErrorContains(t, err, tt.setting)
			assert.ErrorContains(t, err, file)
			assert.ErrorContains(t, err, "correct that file")
			running.policy.reload()
			assert.Equal(t, 1.0, reloadFailed(t, running))
			assert.Empty(t, running.policy.control.Policy().Issuers())

			write(file, tt.good)
			_, err = start()
			assert.NoError(t, err)
			running.policy.reload()
			assert.Zero(t, reloadFailed(t, running))
			assert.Len(t, running.policy.control.Policy().Issuers(), 1)
		})
	}
}

func TestPolicyFromAPipeIsReadOnce(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	_, err = w.WriteString("rules: [{identities: [a], permissions: [admin]}]\n")
	require.NoError(t, err)
	require.NoError(t, w.Close())
	cfg := Config{DataDir: t.TempDir(), Policy: fmt.Sprintf("/dev/fd/%d", r.Fd())}
	n := &Node{cfg: cfg, deps: SystemDeps(hclog.NewNullLogger())}
	require.NoError(t, n.openIssuers(t.Context()))
	defer n.issuers.Close()
	_, err = n.openPolicy()
	require.NoError(t, err)
	n.policy.reload()
	assert.Zero(t, reloadFailed(t, n))
}
