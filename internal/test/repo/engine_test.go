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

// CI must fail if the image tests fail, but not for lack of a container engine. Shell functions stub the
// commands that install or start one.
func TestEngine(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil || runtime.GOOS != "linux" {
		t.Skip("this needs Linux and bash")
	}
	type functions map[string]string
	const (
		failing = `echo broken; return 1`
		// respondsOnceStarted is a docker stub that reaches only the script's own engine.
		respondsOnceStarted = `[ "$1" != info ] || [ -n "${DOCKER_HOST:-}" ]`
	)
	for name, c := range map[string]struct {
		functions functions
		skipped   string // the reason; empty if the command has to run
	}{
		"already running":       {functions{"docker": "true"}, ""},
		"started by the script": {nil, ""},
		"not root":              {functions{"id": "echo 1000"}, "as root"},
		"the install fails":     {functions{"docker": failing}, "exit code 1: broken"},
		"dockerd exits":         {functions{"docker": `[ "$1" != info ]`, "unshare": failing}, "dockerd failed to start: broken"},
		"containers cannot run": {functions{"docker": `[ "$1" != run ] || return 125; ` + respondsOnceStarted}, "exit code 125"},
	} {
		t.Run(name, func(t *testing.T) {
			all := functions{
				"id": "echo 0", "apt-get": failing, "micromamba": failing, "docker": respondsOnceStarted,
				"dockerd": "true", "ip": "true", "unshare": "true", "tar": "true",
				"timeout": `while [[ $1 == [-0-9]* ]]; do shift; done; "$@"`,
			}
			maps.Copy(all, c.functions)
			cmd := exec.CommandContext(t.Context(), "bash", filepath.Join(root, ".ci/engine"), "sh", "-c", "exit 7")
			cmd.Env = []string{"CI=true", "PATH=" + os.Getenv("PATH"), "TMPDIR=" + t.TempDir()}
			for program, body := range all {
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
