package main

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const knownTenant = "t-3129611eac9be1d5994a2b216b06ed27"

// TestTenant checks that the key can come in each encoding, from a file or standard input.
func TestTenant(t *testing.T) {
	secret := strings.Repeat("\a", 32)
	path := filepath.Join(t.TempDir(), "acme.key")
	require.NoError(t, os.WriteFile(path, []byte(secret), 0o600))
	const id = "tenant id https://idp.example/acme user-1 --key-file "
	for _, c := range []struct{ args, stdin, want string }{
		{id + path, "", knownTenant},
		{id + "-", secret, knownTenant},
		{id + "- --key-encoding hex", strings.Repeat("07", 32) + "\n", knownTenant},
		{id + "- --key-encoding base64", base64.StdEncoding.EncodeToString([]byte(secret)) + "\r\n", knownTenant},
		{id + "- -o json", secret, `{"tenant_id":"` + knownTenant + `"}`},
		{"tenant key acme " + knownTenant, "", "acme/" + knownTenant},
		{"tenant key acme " + knownTenant + " -o json", "", `{"key":"acme/` + knownTenant + `"}`},
		{"tenant path acme " + knownTenant + " --root state", "", filepath.Join("state", "orgs", "acme", "tenants", knownTenant)},
	} {
		assert.Equal(t, outcome{stdout: c.want + "\n"}, invocation{stdin: c.stdin}.run(strings.Fields(c.args)...), c.args)
	}
	if got := (invocation{stdin: secret + "\n"}).run(strings.Fields(id + "-")...); got.stdout == knownTenant+"\n" {
		t.Error("a trailing newline was stripped from a raw key")
	}
}

// TestTenantRejects checks that mistakes are usage errors, and show nothing of the key.
func TestTenantRejects(t *testing.T) {
	for args, problem := range map[string]string{
		"tenant id i s":                                   "missing required --key-file",
		"tenant id i --key-file -":                        "requires an ISSUER and a SUBJECT",
		"tenant id i s --key-file -":                      "at least 32 bytes",
		"tenant id i s --key-file - --key-encoding hex":   "is not valid hex",
		"tenant key acme":                                 "requires an ORGANIZATION and a TENANT",
		"tenant key Acme " + knownTenant:                  "organization_id is",
		"tenant key acme t-1":                             "tenant_id is",
		"tenant path acme " + knownTenant:                 "missing required --root",
		"tenant path ../etc " + knownTenant + " --root /": "organization_id is",
	} {
		got := invocation{stdin: "hunter2"}.run(strings.Fields(args)...)
		if got.code != exitUsage || !strings.Contains(got.stderr, problem) || strings.Contains(got.stderr, "hunter2") || got.stdout != "" {
			t.Errorf("%s: %+v, want %q", args, got, problem)
		}
	}
	got := invocation{stdin: strings.Repeat("k", maxTenantKeyFile+1)}.run(strings.Fields("tenant id i s --key-file -")...)
	if got.code != exitUsage || !strings.Contains(got.stderr, "--key-file exceeds") {
		t.Errorf("tenant id with an oversized key file = %+v, want a usage error", got)
	}
}
