package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPolicyCheck(t *testing.T) {
	const valid = `rules:
  - {identities: [root], permissions: [admin]}
  - {identities: [w], permissions: [read, hold], keys: ["jobs/*"], owner: "{identity}"}
`
	for _, c := range []struct {
		text, args string
		code       int
		want       string
	}{
		{valid, "", exitOK, "is valid"},
		{`{"rules": [{"identities": ["root"], "permissions": ["admin"]}]}`, "", exitOK, "is valid"},
		{valid + "tokens:", "", exitFailed, `line 4: "tokens" is empty`},
		{valid, "--identity root --permission admin", exitOK, "line 2\n"},
		{valid, "--identity w --permission read --prefix jobs/", exitOK, "line 3\n"},
		{valid, "--identity w --permission hold --key jobs/1", exitOK, `line 3, which requires the owner "{identity}"`},
		{valid, "--identity w --permission hold --key jobs/1 --owner w -o json", exitOK, `"allowed":true,"line":3`},
		{valid, "--identity w --permission hold --key jobs/1 --owner x", exitDenied, `as owner "x"`},
		{valid, "--identity w --permission read -o json", exitDenied, `"allowed":false`},
		{valid, "--identity w --permission own", exitUsage, "is unknown"},
		{valid, "--identity w --permission read --key k --prefix p", exitUsage, "mutually exclusive"},
		{valid, "--key k", exitUsage, "requires --identity and --permission"},
	} {
		path := filepath.Join(t.TempDir(), "policy.yaml")
		assert.NoError(t, os.WriteFile(path, []byte(c.text), 0o600), "write")
		got := invocation{}.run(append([]string{"policy", "check", path}, strings.Fields(c.args)...)...)
		if got.code != c.code || !strings.Contains(got.stdout+got.stderr, c.want) {
			t.Errorf("policy check %s = %+v, want exit code %d and %q", c.args, got, c.code, c.want)
		}
	}
}

func TestServeRejectsIneffectiveSecuritySettings(t *testing.T) {
	for env, want := range map[string]string{
		"LEASENODE_POLICY=":                                "LEASENODE_POLICY is empty",
		"LEASENODE_TLS_CERT=":                              "LEASENODE_TLS_CERT is empty",
		"LEASENODE_PEER_TLS_CA=":                           "LEASENODE_PEER_TLS_CA is empty",
		"LEASENODE_ALLOWED_HOSTS=*":                        "must be a host name",
		"LEASENODE_POLICY=p LEASENODE_PEER_TLS_MODE=allow": "cannot be enforced",
	} {
		got := invocation{env: strings.Fields(env)}.run("serve", "--id", "n1", "--data-dir", t.TempDir(), "--peer-addr", "h:1", "--api-addr", "h:2")
		if got.code != exitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("serve with %s = %+v, want a usage error with %q", env, got, want)
		}
	}
}

func TestPolicyCheckWarnsAboutPastedIdentities(t *testing.T) {
	path := filepath.Join(t.TempDir(), "policy.yaml")
	for identities, warns := range map[string]bool{
		"[alice,\u00a0dash]": true, "[\u201cdash\u201d]": true, "\n    - alice, dash": true, "[\"dash \"]": true,
		"[da\u200bsh]": true, "[alice, dash]": false, "[Jo O\u2019Neil, Z\u00fcrich, \"Team *\"]": false,
	} {
		text := "rules:\n  - permissions: [admin]\n    identities: " + identities
		assert.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		got := invocation{}.run("policy", "check", path)
		assert.Equal(t, exitOK, got.code, got.stderr)
		assert.Equal(t, warns, strings.Contains(got.stderr, "line 2: the identity"), "%s: %s", identities, got.stderr)
	}
}
