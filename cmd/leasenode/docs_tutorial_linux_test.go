package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestTutorialPrintsWhatItShows(t *testing.T) {
	if testing.Short() {
		t.Skip("needs Python and curl, and waits for a lease to expire")
	}
	t.Parallel()
	page := parseTutorial(withFreePorts(t, readText(t, "../../docs/getting-started/tutorial.md")))
	require.Contains(t, page.script, "kill -9")
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "app.py"), []byte(page.application), 0o600))
	cluster := startDev(t, 3)

	shell := launchWith(t, func(cmd *exec.Cmd) {
		cmd.Env = append(cmd.Env,
			"PATH="+filepath.Dir(cmd.Path)+":"+os.Getenv("PATH"),
			"TMPDIR="+dir,
			"LEASENODE_ENDPOINTS="+cluster.endpoints(),
			"LEASENODE_TTL=10s", // an expiry on a busy machine would change the epochs
		)
		cmd.Path = "/bin/sh"
		cmd.Args = []string{"sh", "-c", page.script}
		cmd.Dir = dir
	})
	select {
	case <-shell.ended:
	case <-time.After(3 * time.Minute):
		_ = syscall.Kill(-shell.cmd.Process.Pid, syscall.SIGKILL) // the group includes the replicas
		t.Fatal("the tutorial did not finish")
	}

	want := strings.ReplaceAll(regexp.QuoteMeta(page.output), `\.\.\.`, `(?s:.*?)`)
	require.Regexp(t, "^"+want+"$", shell.stdout.String())
	require.Zero(t, shell.cmd.ProcessState.ExitCode())
}

// tutorial is the content of a page's code blocks. In output, "..." stands for any text.
type tutorial struct{ application, script, output string }

func parseTutorial(markdown string) tutorial {
	var page tutorial
	language := ""
	for line := range strings.Lines(markdown) {
		switch {
		case strings.HasPrefix(line, "```"):
			language = strings.Trim(line, "`\n")
		case language == "python":
			page.application += line
		case language == "sh":
			page.script += line
		case language == "console" && strings.HasPrefix(line, "$ "):
			page.script += strings.TrimPrefix(line, "$ ")
		case language == "console":
			page.output += line
		}
	}
	return page
}

// withFreePorts replaces the ports of the tutorial's replicas.
func withFreePorts(t *testing.T, text string) string {
	t.Helper()
	var ports []string
	for _, addr := range porttest.Addrs(t, 3) {
		_, port, _ := strings.Cut(addr, ":")
		ports = append(ports, port)
	}
	return strings.NewReplacer("8081", ports[0], "8082", ports[1], "8083", ports[2]).Replace(text)
}
