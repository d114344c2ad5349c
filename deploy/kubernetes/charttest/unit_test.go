package charttest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/node"
)

const (
	unitDir         = "../../systemd"
	nodeUnit        = unitDir + "/leasenode.service"
	backupUnit      = unitDir + "/leasenode-backup.service"
	environmentFile = unitDir + "/leasenode.env"
	tlsFile         = unitDir + "/leasenode-tls.conf"
	backupTLSFile   = unitDir + "/leasenode-backup-tls.conf"
	program         = "/usr/local/bin/leasenode"
)

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// setting returns the value of a setting that a unit has once.
func setting(t *testing.T, unit, name string) string {
	t.Helper()
	_, value, found := strings.Cut(read(t, unit), "\n"+name+"=")
	if !found {
		t.Fatalf("%s has no %s", unit, name)
	}
	value, _, _ = strings.Cut(value, "\n")
	return value
}

// TestUnitsAreValid has systemd verify the units, with and without TLS. Unknown settings produce
// only warnings.
func TestUnitsAreValid(t *testing.T) {
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip("systemd-analyze is not installed")
	}
	args := []string{"verify", "--man=no"}
	dir := t.TempDir()
	install := func(source, name string) string {
		path := filepath.Join(dir, name)
		text := strings.ReplaceAll(read(t, source), program, programs.Leasenode(t))
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	verify := func() {
		out, err := exec.CommandContext(t.Context(), analyze, args...).CombinedOutput()
		if err != nil || strings.Contains(string(out), "leasenode") {
			t.Errorf("%v\n%s", err, out)
		}
	}
	for _, unit := range []string{nodeUnit, backupUnit, unitDir + "/leasenode-backup.timer"} {
		args = append(args, install(unit, filepath.Base(unit)))
	}
	verify()
	install(tlsFile, filepath.Base(nodeUnit)+".d/tls.conf")
	install(backupTLSFile, filepath.Base(backupUnit)+".d/tls.conf")
	verify()
}

// TestUnitRestartPolicy compares the unit with the node's exit codes.
func TestUnitRestartPolicy(t *testing.T) {
	if got, want := setting(t, nodeUnit, "RestartPreventExitStatus"), fmt.Sprint(node.ExitDiverged, node.ExitCorrupt, node.ExitRemoved, node.ExitRolledBack); got != want {
		t.Errorf("RestartPreventExitStatus is %s, want %s", got, want)
	}
}

// unitHost runs the commands of the units, with a directory in place of the root.
type unitHost struct {
	root, api, http string
	places          *strings.Replacer
}

func newUnitHost(t *testing.T) unitHost {
	t.Helper()
	root, addrs := t.TempDir(), porttest.Addrs(t, 3)
	return unitHost{root, addrs[0], addrs[1], strings.NewReplacer(
		configDir, root, "/var/lib", root, "%d", root+"/credentials", ",n2=10.0.0.2:7101,n3=10.0.0.3:7101", "",
		"10.0.0.1:7201", addrs[0], "127.0.0.1:7301", addrs[1], "10.0.0.1:7101", addrs[2])}
}

// prepare does what systemd does before it starts a unit.
func (h unitHost) prepare(t *testing.T, unit string, dropIns ...string) (args, env []string) {
	t.Helper()
	check(t, os.Mkdir(filepath.Join(h.root, setting(t, unit, "StateDirectory")), 0o700))
	for _, file := range append(dropIns, environmentFile) {
		for line := range strings.Lines(h.places.Replace(read(t, file))) {
			line = strings.TrimPrefix(strings.TrimSpace(line), "Environment=")
			if credential, ok := strings.CutPrefix(line, "LoadCredential="); ok {
				name, path, _ := strings.Cut(credential, ":")
				files{name: read(t, path)}.write(t, h.root+"/credentials")
			} else if strings.HasPrefix(line, "LEASENODE_") {
				env = append(env, line)
			}
		}
	}
	command := os.Expand(setting(t, unit, "ExecStart"), func(name string) string { return setting(t, environmentFile, name) })
	return strings.Fields(h.places.Replace(strings.TrimPrefix(command, program))), env
}

func (h unitHost) install(t *testing.T, dir, name string, secret files) {
	t.Helper()
	files{"ca.pem": secret["ca.crt"], name + ".pem": secret["tls.crt"], name + "-key.pem": secret["tls.key"]}.write(t, filepath.Join(h.root, dir))
}

func (h unitHost) backUp(t *testing.T, dropIns ...string) {
	t.Helper()
	args, env := h.prepare(t, backupUnit, dropIns...)
	mustRun(t, env, args...)
	if saved, err := os.ReadDir(h.root + "/leasenode-backups"); err != nil || len(saved) != 1 {
		t.Errorf("backups: %v, %v", saved, err)
	}
}

func TestUnitsWithoutTLS(t *testing.T) {
	h := newUnitHost(t)
	args, env := h.prepare(t, nodeUnit)
	node := start(t, "http://"+h.http, args, env)
	mustRun(t, nil, "init", "--endpoints", h.api)
	node.await(t, "/readyz")
	h.backUp(t)
}

func TestSecureUnitsBackUpAndReload(t *testing.T) {
	h, ca, policy := newUnitHost(t), newAuthority(t), read(t, unitDir+"/policy.yaml")
	h.install(t, "tls/server", "node", ca.sign(t, "node", "n1", "127.0.0.1"))
	h.install(t, "tls/peer", "node", newAuthority(t).sign(t, "node", "n1", "127.0.0.1"))
	h.install(t, "backup", "backup", ca.sign(t, "client", "backup"))
	files{"policy.yaml": policy}.write(t, h.root)
	args, env := h.prepare(t, nodeUnit, tlsFile)
	node := start(t, "https://"+h.http, args, env)
	mustRun(t, clientEnv(t, ca.sign(t, "client", "admin"), h.api), "init")
	node.await(t, "/readyz")
	h.backUp(t, backupTLSFile)
	mustFail(t, "does not have permission", clientEnv(t, ca.sign(t, "client", "worker"), h.api), "list")

	ca = newAuthority(t)
	h.install(t, "tls/server", "node", ca.sign(t, "node", "n1", "127.0.0.1"))
	files{"policy.yaml": policy + `  - {identities: [worker], permissions: [read], keys: ["*"]}`}.write(t, h.root)
	check(t, node.cmd.Process.Signal(syscall.SIGHUP))
	worker := clientEnv(t, ca.sign(t, "client", "worker"), h.api)
	eventually(t, func() error {
		_, err := run(t, worker, "list")
		return err
	})
}
