package charttest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/node"
	"github.com/leasenode/leasenode/internal/portblock/porttest"
)

const (
	unitDir         = "../../systemd"
	nodeUnit        = unitDir + "/leasenode.service"
	backupUnit      = unitDir + "/leasenode-backup.service"
	environmentFile = unitDir + "/leasenode.env"
	tlsFile         = unitDir + "/leasenode-tls.conf"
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

// TestTheUnitsAreValid has systemd read the units, without and with the certificates. It only warns
// of settings that it does not know.
func TestTheUnitsAreValid(t *testing.T) {
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip("there is no systemd-analyze here, which checks the unit")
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
	verify()
}

// TestTheUnitRestartsWhatARestartHelps holds it to the exit codes of a node.
func TestTheUnitRestartsWhatARestartHelps(t *testing.T) {
	if got, want := setting(t, nodeUnit, "RestartPreventExitStatus"), fmt.Sprint(node.ExitDiverged, node.ExitDamaged, node.ExitRemoved, node.ExitRolledBack); got != want {
		t.Errorf("RestartPreventExitStatus is %s, want %s", got, want)
	}
}

// TestTheUnitStartsANode runs the command of the unit with its environment file, without and with
// certificates.
func TestTheUnitStartsANode(t *testing.T) {
	t.Run("without TLS", func(t *testing.T) { startUnit(t, "http://", nil) })
	t.Run("with TLS", func(t *testing.T) { startUnit(t, "https://", credentials(t)) })
}

// credentials does what systemd does for the drop-in, and returns its environment.
func credentials(t *testing.T) []string {
	t.Helper()
	installed, given := t.TempDir(), t.TempDir()
	for _, args := range [][]string{{"init"}, {"node", "n1", "10.0.0.1", "127.0.0.1"}} {
		if out, err := exec.CommandContext(t.Context(), programs.Leasenode(t), append([]string{"cert", "--dir", installed}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("%q: %v\n%s", args, err, out)
		}
	}
	made := map[string]string{"node.pem": "n1.pem", "node-key.pem": "n1-key.pem", "ca.pem": "ca.pem"}
	var env []string
	for line := range strings.Lines(read(t, tlsFile)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch name {
		case "LoadCredential":
			id, path, _ := strings.Cut(value, ":")
			if err := os.Rename(filepath.Join(installed, made[filepath.Base(path)]), filepath.Join(given, id)); err != nil {
				t.Fatal(err)
			}
		case "Environment":
			env = append(env, strings.ReplaceAll(value, "%d", given))
		}
	}
	return env
}

func startUnit(t *testing.T, scheme string, env []string) {
	t.Helper()
	addrs := porttest.Addrs(t, 5)
	env = append(env,
		"LEASENODE_PEER_LISTEN="+addrs[0], "LEASENODE_API_LISTEN="+addrs[1],
		fmt.Sprintf("LEASENODE_DIAL=n1=%s,n2=%s,n3=%s", addrs[0], addrs[2], addrs[3]))
	for line := range strings.Lines(read(t, environmentFile)) {
		line = strings.TrimSpace(line)
		if name, _, ok := strings.Cut(line, "="); ok && name != "LEASENODE_HTTP_ADDR" && !strings.HasPrefix(line, "#") {
			env = append(env, line)
		}
	}
	command := strings.Fields(strings.ReplaceAll(setting(t, nodeUnit, "ExecStart"), "/var/lib/leasenode", t.TempDir()))
	if command[0] != program {
		t.Errorf("the unit starts %s", command[0])
	}
	start(t, scheme+addrs[4], append(command[1:], "--http-addr="+addrs[4]), env).await(t, "/livez")
}

// TestTheBackupUnitSavesABackup runs its command with the environment file of a node.
func TestTheBackupUnitSavesABackup(t *testing.T) {
	m := newMachine(t, values{"replicas": 1})
	m.startSingle(t)
	backups := t.TempDir()
	command := strings.ReplaceAll(setting(t, backupUnit, "ExecStart"), "/var/lib/"+setting(t, backupUnit, "StateDirectory"), backups)
	if !strings.Contains(read(t, environmentFile), "\nLEASENODE_API_ADDR=") {
		t.Error("the environment file has no LEASENODE_API_ADDR")
	}
	args := strings.Fields(strings.ReplaceAll(command, "${LEASENODE_API_ADDR}", m.addrs["api"][0]))
	m.exec(t, 0, args[1:]...)
	if saved, err := os.ReadDir(backups); err != nil || len(saved) != 1 {
		t.Errorf("there are %v, %v", saved, err)
	}
}
