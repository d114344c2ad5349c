package repo_test

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// The script .ci/engine runs a command that needs a container engine, and starts an engine if none is running. CI must
// fail if that command fails, but not for lack of an engine. So the script must either pass on the command's exit code,
// here 7, or print why it skips the command and succeed.
//
// The test replaces the programs that the script calls with shell functions. By default, they behave as on a machine
// where Docker is installed but not running. Each case overrides some of them.
func TestEngine(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil || runtime.GOOS != "linux" {
		t.Skip("this needs Linux and bash")
	}
	type functions map[string]string // shell code, by the name of the program that it replaces
	const (
		failing = `echo broken; return 1`
		// These replace docker. The script runs "docker info" to see whether an engine responds, and sets DOCKER_HOST
		// when it starts its own.
		neverResponds       = `[ "$1" != info ]`
		respondsOnceStarted = `[ "$1" != info ] || [ -n "${DOCKER_HOST:-}" ]`
		cannotRun           = `[ "$1" != run ] || return 125; ` + respondsOnceStarted

		// withoutTimeout replaces timeout. It drops the options and the duration, and runs the command.
		withoutTimeout = `while [[ $1 == [-0-9]* ]]; do shift; done; "$@"`
	)
	for name, c := range map[string]struct {
		functions functions
		skipped   string // the reason; empty if the command has to run
	}{
		"already running":       {functions{"docker": "true"}, ""},
		"started by the script": {nil, ""},
		"not root":              {functions{"id": "echo 1000"}, "as root"},
		"the install fails":     {functions{"docker": failing}, "exit code 1: broken"},
		"dockerd exits": {
			functions{"docker": neverResponds, "unshare": failing}, // the script starts dockerd through unshare
			"dockerd failed to start: broken",
		},
		"containers cannot run": {functions{"docker": cannotRun}, "exit code 125"},
	} {
		t.Run(name, func(t *testing.T) {
			all := functions{
				"id": "echo 0", "apt-get": failing, "micromamba": failing, "docker": respondsOnceStarted,
				"dockerd": "true", "ip": "true", "unshare": "true", "tar": "true",
				"timeout": withoutTimeout,
			}
			maps.Copy(all, c.functions)
			cmd := exec.CommandContext(t.Context(), "bash", filepath.Join(root, ".ci/engine"), "sh", "-c", "exit 7")
			cmd.Env = []string{"CI=true", "PATH=" + os.Getenv("PATH"), "TMPDIR=" + t.TempDir()}
			for program, body := range all { // bash imports functions from variables of this form
				cmd.Env = append(cmd.Env, "BASH_FUNC_"+program+"%%=() { "+body+"; }")
			}
			out, err := cmd.CombinedOutput()
			if c.skipped == "" {
				if cmd.ProcessState.ExitCode() != 7 {
					t.Errorf(".ci/engine = %v, want the command's exit code 7\n%s", err, out)
				}
			} else if err != nil || !strings.HasPrefix(string(out), "SKIPPED: ") || !strings.Contains(string(out), c.skipped) {
				t.Errorf("want a skip with %q, got %v\n%s", c.skipped, err, out)
			}
		})
	}
}
