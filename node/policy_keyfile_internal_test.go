package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
)

func TestAReloadWaitsForItsKeyFile(t *testing.T) {
	const rules = "rules: [{identities: [a], permissions: [admin]}]\n"
	previous, err := access.Parse([]byte(rules))
	if err != nil {
		t.Fatal(err)
	}
	issuers, err := jwtauth.New(t.TempDir(), hclog.NewNullLogger(), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	defer issuers.Close()
	p := &policyFile{logger: hclog.NewNullLogger(), issuers: issuers, control: access.NewControl(previous)}
	keys := filepath.Join(t.TempDir(), "jwks.json")
	text := fmt.Appendf(nil, rules+"issuers: [{issuer: 'https://example.org', audience: a, jwks_file: %q}]\n", keys)
	if p.apply(text); !p.failed() {
		t.Error("a policy without its key file was applied")
	}
	if err := os.WriteFile(keys, []byte(`{"keys": []}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if p.apply(text); p.failed() {
		t.Error("the policy was not applied when its key file appeared")
	}
}
