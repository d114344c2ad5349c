package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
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

func TestPolicyReloadWaitsForKeyFile(t *testing.T) {
	const rules = "rules: [{identities: [a], permissions: [admin]}]\n"
	previous, err := access.Parse([]byte(rules))
	require.NoError(t, err)
	issuers, err := jwtauth.New(t.TempDir(), hclog.NewNullLogger(), prometheus.NewRegistry())
	require.NoError(t, err)
	defer issuers.Close()
	p := &policyFile{logger: hclog.NewNullLogger(), issuers: issuers, control: access.NewControl(previous)}
	keys := filepath.Join(t.TempDir(), "jwks.json")
	text := fmt.Appendf(nil, rules+"issuers: [{issuer: 'https://example.org', audience: a, jwks_file: %q}]\n", keys)
	p.apply(text)
	if !p.failed() {
		t.Error("a policy without its key file was applied")
	}
	require.NoError(t, os.WriteFile(keys, []byte(`{"keys": []}`), 0o600))
	p.apply(text)
	if p.failed() {
		t.Error("the policy was not applied when its key file appeared")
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
