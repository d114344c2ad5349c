package charttest

import (
	"os"
	"path/filepath"
	"testing"
)

const configDir = "/etc/leasenode"

// files maps names to contents.
type files map[string]string

func (f files) write(t *testing.T, dir string) string {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o700))
	for name, text := range f {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// authority is the directory of a CA.
type authority string

func newAuthority(t *testing.T) authority {
	t.Helper()
	dir := t.TempDir()
	mustRun(t, nil, "cert", "init", "--dir", dir)
	return authority(dir)
}

// sign returns a "node" or "client" certificate as the files of a secret.
func (a authority) sign(t *testing.T, kind string, names ...string) files {
	t.Helper()
	mustRun(t, nil, append([]string{"cert", "--dir", string(a), kind}, names...)...)
	pem := func(name string) string { return read(t, filepath.Join(string(a), name+".pem")) }
	return files{"ca.crt": pem("ca"), "tls.crt": pem(names[0]), "tls.key": pem(names[0] + "-key")}
}

func clientEnv(t *testing.T, secret files, endpoint string) []string {
	t.Helper()
	dir := secret.write(t, t.TempDir())
	return []string{
		"LEASENODE_ENDPOINTS=" + endpoint, "LEASENODE_TLS_CA=" + dir + "/ca.crt",
		"LEASENODE_TLS_CERT=" + dir + "/tls.crt", "LEASENODE_TLS_KEY=" + dir + "/tls.key",
	}
}
