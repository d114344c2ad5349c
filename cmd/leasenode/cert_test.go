package main

import (
	"crypto/tls"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/base/certs"
)

// filesIn returns the content of each file in dir, by name.
func filesIn(t *testing.T, dir string) map[string]string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	assert.NoError(t, err, "list")
	files := map[string]string{}
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		assert.NoError(t, err, "read")
		files[e.Name()] = string(text)
	}
	return files
}

func TestSecretsAreNeverOverwritten(t *testing.T) {
	dir := t.TempDir()
	// cert runs subcommands of "leasenode cert". Each must exit with want, and change files only if it succeeds.
	cert := func(want int, commands ...string) {
		t.Helper()
		for _, args := range commands {
			before := filesIn(t, dir)
			got := invocation{}.run(append([]string{"cert", "--dir", dir}, strings.Fields(args)...)...)
			assert.Equal(t, want, got.code, args+": "+got.stderr)
			assert.Equal(t, want != exitOK, maps.Equal(before, filesIn(t, dir)), args+": files unchanged")
		}
		_, err := tls.LoadX509KeyPair(certs.Paths(dir, "n1"))
		assert.NoError(t, err, "the certificate matches its key")
	}
	remove := func(name string) { assert.NoError(t, os.Remove(filepath.Join(dir, name)), "remove") }
	cert(exitOK, "init", "node n1 h", "client c", "token t")
	// Each of these could collide with another file, at least where file names ignore case.
	cert(exitFailed, "init", "client ca", "client CA", "node ca h", "client ca-key", "client n2-KEY", "client n1", "client C", "node c h", "token t")

	key := filesIn(t, dir)["n1-key.pem"]
	got := invocation{cluster: fakeCluster{}}.run("backup", "save", filepath.Join(dir, "n1-key.pem"))
	assert.Contains(t, got.stderr, "contains a key", got.stderr)
	cert(exitOK, "node n1 other")
	assert.Equal(t, key, filesIn(t, dir)["n1-key.pem"], "the key after a renewal")
	remove("n1-key.pem")
	cert(exitOK, "node n1 h")

	// Half of a pair of files is protected too: a key without its certificate, and a CA without its key.
	remove("c.pem")
	cert(exitFailed, "node c h")
	remove(certs.CAKeyFile)
	cert(exitFailed, "init")
}

func TestCertPrintsTheFlagsOfEveryPort(t *testing.T) {
	dir := t.TempDir()
	flags := func(args ...string) string {
		return strings.ReplaceAll(invocation{}.run(append(args, "--dir", dir)...).stdout, dir+string(filepath.Separator), "")
	}
	flags("cert", "init")
	assert.Equal(t, "--tls-cert n1.pem --tls-key n1-key.pem --tls-ca ca.pem "+
		"--peer-tls-cert n1.pem --peer-tls-key n1-key.pem --peer-tls-ca ca.pem\n", flags("cert", "node", "n1", "host"))
	assert.Equal(t, "--tls-cert a.pem --tls-key a-key.pem --tls-ca ca.pem\n", flags("cert", "client", "a"))
}
