package main

import (
	"crypto/tls"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/base/certs"
)

func filesIn(t *testing.T, dir string) map[string]string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	check(t, "list", err, nil)
	files := map[string]string{}
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		check(t, "read", err, nil)
		files[e.Name()] = string(text)
	}
	return files
}

func TestNoCommandOverwritesASecret(t *testing.T) {
	dir := t.TempDir()
	cert := func(want int, commands ...string) {
		t.Helper()
		for _, args := range commands {
			before := filesIn(t, dir)
			got := invocation{}.run(append([]string{"cert", "--dir", dir}, strings.Fields(args)...)...)
			check(t, args+": "+got.stderr, got.code, want)
			check(t, args+": files unchanged", maps.Equal(before, filesIn(t, dir)), want != exitOK)
		}
		_, err := tls.LoadX509KeyPair(certs.Paths(dir, "n1"))
		check(t, "the certificate matches its key", err, nil)
	}
	remove := func(name string) { check(t, "remove", os.Remove(filepath.Join(dir, name)), nil) }
	cert(exitOK, "init", "node n1 h", "client c", "token t")
	cert(exitFailed, "init", "client ca", "client CA", "node ca h", "client ca-key", "client n2-KEY", "client n1", "client C", "node c h", "token t")

	key := filesIn(t, dir)["n1-key.pem"]
	got := invocation{cluster: fakeCluster{}}.run("backup", "save", filepath.Join(dir, "n1-key.pem"))
	check(t, got.stderr, strings.Contains(got.stderr, "contains a key"), true)
	cert(exitOK, "node n1 other")
	check(t, "the key after a renewal", filesIn(t, dir)["n1-key.pem"], key)
	remove("n1-key.pem")
	cert(exitOK, "node n1 h")

	remove("c.pem")
	cert(exitFailed, "node c h")
	remove(certs.CAKeyFile)
	cert(exitFailed, "init")
}
